//! What applications have learned about their orders, however the commits ended. Pure.

use super::ServerReign;
use shared::lsn::Lsn;
use std::collections::BTreeMap;

/// The key of an order. All attempts to store it use the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderKey(pub i64);

/// The number of an attempt to store an order, from 1. The row has that of the attempt that inserted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrderAttempt(pub i32);

/// Why an application relies on an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OrderEvidence {
    /// This attempt succeeded, with or without a warning. It may have found the row of an earlier one.
    Success(OrderAttempt),
    /// A bare SELECT returned the row of this attempt.
    Read(OrderAttempt),
}

/// An answer of a server that was not in recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OrderAnswer {
    /// The server and timeline.
    pub reign: ServerReign,
    /// The order.
    pub key: OrderKey,
    /// What the answer said.
    pub evidence: OrderEvidence,
}

/// How a client ends its wait for a slow statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatementInterrupt {
    /// A cancel request, as drivers send it at a query timeout.
    Cancel,
    /// `pg_terminate_backend` in another session.
    Terminate,
}

/// The record of all clients that store or read orders.
#[derive(Clone, Debug, Default)]
pub struct OrderHistory {
    /// Each with the server's WAL location when it was first given. That of a success may precede the commit record.
    pub answers: BTreeMap<OrderAnswer, Lsn>,
    /// How many were sent.
    pub interrupts: BTreeMap<StatementInterrupt, usize>,
}
