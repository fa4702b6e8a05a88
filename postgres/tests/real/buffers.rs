//! The list of the blocks in a primary's shared buffers.

use crate::harness::{TestPlace, connect, start};
use postgres::cached_blocks::FILE;
use std::fs::File;
use std::time::{Duration, SystemTime};

#[tokio::test]
async fn a_list_from_before_the_start_does_not_count() {
    let place = TestPlace::new();
    let instance = place.cluster("a").await;
    let earlier_term = SystemTime::now() - Duration::from_mins(1);
    start(&instance).await;
    let session = connect(&instance).await;
    let list = File::create(instance.data_dir.join(FILE)).unwrap();
    list.set_modified(SystemTime::now()).unwrap();
    assert!(session.buffer_list_stamp().await.unwrap().is_some());
    list.set_modified(earlier_term).unwrap();
    assert_eq!(session.buffer_list_stamp().await.unwrap(), None);
}
