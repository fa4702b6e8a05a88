//! What psql finds at an outside primary. The servers are stand-ins, so that no locale has to be installed.

use crate::harness::TestPlace;
use postgres::outside::{OutsideAnswer, OutsidePrimary};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};

/// The port of a server that answers each login with this error.
async fn rejecting(code: &str, message: &str) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let fields = format!("SFATAL\0VFATAL\0C{code}\0M{message}\0\0");
    let length = u32::try_from(fields.len() + 4).unwrap().to_be_bytes();
    let error = [b"E".as_slice(), &length, fields.as_bytes()].concat();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let length = usize::try_from(stream.read_u32().await.unwrap()).unwrap();
            stream.read_exact(&mut vec![0; length - 4]).await.unwrap();
            stream.write_all(&error).await.unwrap();
        }
    });
    port
}

/// The answer for two hosts. The first one refuses connections, and without a port also the second one.
async fn probe(second: Option<u16>) -> OutsideAnswer {
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let first = refusing.local_addr().unwrap().port();
    let second = second.unwrap_or(first);
    let conninfo = format!(
        "host=127.0.0.1,127.0.0.1 port={first},{second} user=r sslmode=disable gssencmode=disable"
    );
    let place = TestPlace::new();
    let node = place.instance("node");
    conninfo.parse::<OutsidePrimary>().unwrap().probe(&node.programs, &node.owner).await
}

#[tokio::test]
async fn a_shutdown_is_recognized_in_each_language() {
    for message in ["das Datenbanksystem fährt herunter", "the database system is shutting down"] {
        let answer = probe(Some(rejecting("57P03", message).await)).await;
        assert!(
            matches!(&answer, OutsideAnswer::Closed(why) if why.ends_with(message)),
            "{answer:?}"
        );
    }
}

#[tokio::test]
async fn a_host_that_is_down_says_nothing_about_the_next() {
    assert_eq!(probe(None).await, OutsideAnswer::Down);
    let answer = probe(Some(rejecting("28000", "no pg_hba.conf entry").await)).await;
    assert!(matches!(answer, OutsideAnswer::Unknown(_)), "{answer:?}");
}
