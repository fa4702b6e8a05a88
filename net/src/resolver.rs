//! Gives HTTP clients the addresses of [`program::names`].

use reqwest::dns::{Addrs, Name, Resolve, Resolving};

pub(crate) struct KnownNames;

impl Resolve for KnownNames {
    fn resolve(&self, name: Name) -> Resolving {
        resolve(name.as_str().to_owned())
    }
}

pub(crate) fn resolve(host: String) -> Resolving {
    Box::pin(async move {
        Ok::<Addrs, _>(Box::new(program::names::lookup(&host, 0).await?.into_iter()))
    })
}
