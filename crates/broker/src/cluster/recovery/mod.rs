//! `quorate cluster recover` and `quorate cluster rebuild`, which work on running nodes.
//!
//! A recovery has four steps:
//!
//! 1. The [`Coordinator`], which is the node that receives the command, orders all survivors to halt.
//! 2. It makes a [`Plan`] from the reports of their disks, which no longer change.
//! 3. The survivor with the lowest ID stores the first plan that it receives. The others fetch that plan from any node that has it.
//! 4. Each survivor applies the plan to its [`HaltedDisk`], takes the new cluster ID, and restarts.
//!
//! The coordinator remembers nothing. Each call takes the step that the survey shows to be next, so any node can repeat it.

mod coordinator;
#[cfg(test)]
mod enumeration;
#[cfg(test)]
mod fuzz;
mod halted_disk;
mod orders;
mod plan;
mod plan_file;
#[cfg(test)]
mod tests;

pub(crate) use coordinator::Coordinator;
pub(crate) use halted_disk::HaltedDisk;
pub(crate) use orders::{Order, Orders};
pub(crate) use plan::Plan;
