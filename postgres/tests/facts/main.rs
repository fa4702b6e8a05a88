//! The facts about PostgreSQL that the safety rules depend on (docs/internals/postgres-facts.md), tested on real
//! servers of each major version with the queries of the product. If a new major version behaves differently, these
//! tests fail before it can lose a commit.
//!
//! There is one file per rule of docs/internals/safety.md. What must hold: a fact is one function for all versions. If
//! a rule closes a hole, the test also reproduces the hole, so that it detects when it observes the wrong thing. "Does
//! not return" is observed for [`stage::LOOK`]; everything else is awaited. A missing version is an error. Not here:
//! facts that need a process stopped while it reads a file (section 11), and measurements (section 5).
//!
//! In these files A is the primary, B and C are standbys, and W is the observed commit. (i), (ii) and (iii) are steps 1
//! to 3 of rule 9, and BLOCK is the value of `synchronous_standby_names` in (i). A *held* process is stopped with
//! SIGSTOP. *Source* marks what was read in the source of PostgreSQL, and not observed.

#![expect(clippy::disallowed_methods, reason = "tasks of tests end with their runtime")]
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test may fail by panicking, in its helpers too"
)]

/// Creates a test module from the function with the same name, with one test for each major version. The arguments
/// are the section of docs/internals/postgres-facts.md and its statement.
macro_rules! fact {
    ($name:ident, $section:literal, $says:literal) => {
        mod $name {
            #[tokio::test]
            async fn on_15() {
                crate::stage::observe(crate::versions::programs(15), $section, $says, super::$name)
                    .await;
            }
            #[tokio::test]
            async fn on_16() {
                crate::stage::observe(crate::versions::programs(16), $section, $says, super::$name)
                    .await;
            }
            #[tokio::test]
            async fn on_18() {
                crate::stage::observe(crate::versions::programs(18), $section, $says, super::$name)
                    .await;
            }
        }
    };
}

/// The same for a fact about an upgrade from 15 to 18. The test is named after the old version.
macro_rules! upgrade_fact {
    ($name:ident, $says:literal) => {
        mod $name {
            #[tokio::test]
            async fn on_15() {
                crate::stage::observe(
                    crate::versions::before_upgrade(),
                    "17 (major upgrades)",
                    $says,
                    super::$name,
                )
                .await;
            }
        }
    };
}

mod commit;
mod contents;
#[path = "../real/harness.rs"]
mod harness;
mod log_end;
mod major_upgrade;
mod major_upgrade_control;
mod major_upgrade_logical;
mod major_upgrade_stage;
mod node;
mod processes;
mod replay_mark;
mod rule_10;
mod rule_29;
mod rule_3;
mod rule_4;
mod rule_8;
mod rule_9;
mod rule_9_block;
mod rule_9_mixed;
mod stage;
mod stops;
mod tablespaces;
mod versions;
