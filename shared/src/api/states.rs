//! The fields of the status that have one of a few names.

use crate::named::named;

named! {
    /// The phase of a group's state machine.
    PhaseKind {
        /// It has had no primary yet.
        Forming => "forming",
        /// It replays the archive of another cluster.
        Following => "following",
        /// It has a primary.
        Serving => "serving",
        /// The nodes are being sealed.
        Electing => "electing",
        /// The candidate fetches WAL that it lacks.
        Forwarding => "forwarding",
        /// The elected node has not confirmed its promotion.
        Promoting => "promoting",
    }
}

named! {
    /// The health of a node.
    HealthLevel {
        /// Its keeper reports.
        Ok => "ok",
        /// It is dead.
        Bad => "bad",
        /// It does not report, and is not known to be dead.
        Unknown => "unknown",
    }
}

named! {
    /// Why a node is out of service.
    MaintenanceCause {
        /// An operator has asked for maintenance.
        Operator => "operator",
        /// Its keeper is stopping.
        Shutdown => "shutdown",
        /// It is kept on the old version.
        Upgrade => "upgrade",
    }
}
