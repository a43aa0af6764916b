//! Contract tests. Each runs against both the production and the simulated disk and store, so that the two behave
//! alike.

mod disk;
mod log;
mod state;
mod store;

/// Generates two tests for each listed function: one on a real directory and one on a simulated disk.
macro_rules! on_both {
    ($($property:ident),* $(,)?) => {
        mod real {
            $(#[tokio::test]
            async fn $property() {
                super::$property(crate::support::Host::real()).await;
            })*
        }
        mod simulated {
            $(#[tokio::test]
            async fn $property() {
                super::$property(crate::support::Host::simulated(11)).await;
            })*
        }
    };
}
pub(crate) use on_both;
