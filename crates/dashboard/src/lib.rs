//! The dashboard: web pages that show the state of a cluster and fix its usual problems.
//!
//! Each page answers one question, in a sentence at its top. The pages are rendered on the node, and need no
//! JavaScript. All data comes from the node's gRPC services through [`quorate_client`], so the dashboard has no access
//! that the command line lacks. Start reading at [`router`].
//!
//! Each folder may use only the folders that are listed before it.
//!
//! | folder | responsibility |
//! |---|---|
//! | `view` | The parts of pages: numbers, times, sentences, buttons, charts and shell commands |
//! | `monitor` | Samples the cluster's status and statistics, and keeps ten minutes of history |
//! | `diagnosis` | Decides whether the cluster is safe, and why a queue is behind |
//! | `visit` | The context of one request: the user, the virtual host, the parameters and the client |
//! | `pages` | One file per page |
//! | `actions` | The forms and confirmations, and the changes that they make |
//! | `server` | Routes, sign-in, protection against other sites, and event streams |

mod actions;
mod diagnosis;
mod monitor;
mod pages;
mod server;
mod view;
mod visit;

pub use server::router;
