//! Sets up the logging of a node. Logs are written to standard error, as text or as one JSON object per line.

use crate::config::{LogFormat, LogSettings};
use crate::output::failure::Failure;
use crate::output::terminal;
use std::fmt;
use std::io::IsTerminal;
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::format::{self, Format, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Installs the global `tracing` subscriber.
///
/// Fails with [`Failure::Usage`] if the filter does not parse.
pub(crate) fn install(settings: &LogSettings, node: u64) -> Result<(), Failure> {
    let filter = EnvFilter::try_new(&settings.filter)
        .map_err(|e| Failure::Usage(format!("log.filter {:?}: {e}", settings.filter)))?;

    // A terminal that has hung up refuses every write. The report of that error would panic.
    let logs = tracing_subscriber::fmt()
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(std::io::stderr);
    match settings.format {
        LogFormat::Text if std::io::stderr().is_terminal() => {
            logs.with_ansi(true).fmt_fields(format::debug_fn(write_escaped).delimited(" ")).init();
        }
        LogFormat::Text => logs.with_ansi(false).init(),
        LogFormat::Json => logs.json().event_format(JsonWithNodeId::new(node)).init(),
    }
    Ok(())
}

/// Writes a field for a terminal. Fields can contain text from clients, such as the user name of a failed login.
fn write_escaped(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = terminal::escape_line(&format!("{value:?}"));
    if field.name() == "message" { writer.write_str(&value) } else { write!(writer, "{field}={value}") }
}

/// Adds the node id to each JSON line, because the logs of several nodes may be collected in one place.
struct JsonWithNodeId {
    node: u64,
    line: Format<format::Json>,
    is_terminal: bool,
}

impl JsonWithNodeId {
    fn new(node: u64) -> Self {
        let line = format::format().json().flatten_event(true);
        Self { node, line, is_terminal: std::io::stderr().is_terminal() }
    }
}

impl<S, N> FormatEvent<S, N> for JsonWithNodeId
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.line.format_event(context, Writer::new(&mut line), event)?;
        if self.is_terminal {
            line = terminal::escape(line.as_bytes());
        }
        match line.strip_prefix('{') {
            Some(rest) => write!(writer, "{{\"node_id\":{},{rest}", self.node),
            None => writer.write_str(&line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::io::{self, Write};
    use std::sync::Arc;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn json_line_has_node_id_and_event_fields() {
        let lines = Lines::default();
        let to = lines.clone();
        let logs = tracing_subscriber::fmt()
            .with_writer(move || to.clone())
            .json()
            .event_format(JsonWithNodeId::new(7));
        tracing::subscriber::with_default(logs.finish(), || tracing::warn!(group = 3, "no leader"));
        let line: serde_json::Value = serde_json::from_slice(&lines.0.lock()).unwrap();
        assert_eq!(
            (&line["node_id"], &line["group"], &line["level"]),
            (&7.into(), &3.into(), &"WARN".into())
        );
        assert_eq!(line["message"], "no leader");
    }
}
