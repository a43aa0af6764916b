//! Reads the names and the figures of queues, and their sums. That costs far less than their catalog.

use super::catalog::Catalog;
use super::source::{Source, query};
use crate::vhost::host_settings::HostSettings;
use quorate_auth::VisibleNames;
use quorate_machine::{QueueFigures, VhostTotals};
use quorate_topology::stream_name;
use quorate_types::Refusal;
use quorate_wire::peer::ListQuery;
use quorate_wire::peer::list_query::Kind;

/// The visible objects of a virtual host, without the queues of the broker.
struct Contents {
    queues: Vec<String>,
    streams: Vec<String>,
    exchanges: u64,
}

/// The sorted names of the visible queues and streams.
pub(crate) async fn names(source: &Source<'_>, visible: &VisibleNames) -> Result<Vec<String>, Refusal> {
    let Contents { mut queues, streams, .. } = contents(source, visible).await?;

    if !streams.is_empty() {
        queues.extend(streams);
        queues.sort();
    }
    Ok(queues)
}

/// The settings of a virtual host, and the sums of its visible objects.
pub(crate) async fn summary(
    source: &Source<'_>,
    visible: &VisibleNames,
) -> Result<(HostSettings, VhostTotals), Refusal> {
    let catalog = source.part(query(Kind::VhostCatalog)).await?;
    if let Some(totals) = catalog.totals.filter(|_| visible.has_all_grants()) {
        return Ok((catalog.into_settings(), totals));
    }

    let sum = |found: Vec<(String, QueueFigures)>| QueueFigures::sum(found.into_iter().map(|(_, one)| one));
    let Contents { queues, streams, exchanges } = contents(source, visible).await?;
    let queues = sum(figures(source, &queues).await?);
    let streams = sum(figures(source, &streams).await?);
    Ok((catalog.into_settings(), VhostTotals { queues, streams, exchanges }))
}

/// The figures of those queues and streams that exist.
pub(crate) async fn figures(
    source: &Source<'_>,
    names: &[String],
) -> Result<Vec<(String, QueueFigures)>, Refusal> {
    let mut catalog = Catalog::default();

    catalog.add(source, &query(Kind::Figures), names).await?;
    Ok(catalog.figures)
}

async fn contents(source: &Source<'_>, visible: &VisibleNames) -> Result<Contents, Refusal> {
    let mut queues = source.names(ListQuery { declared_only: true, ..query(Kind::QueueNames) }).await?;
    let mut topics = source.names(query(Kind::TopicNames)).await?;
    if !visible.has_all_grants() {
        queues.retain(|name| visible.contains(name));
        topics.retain(|name| visible.contains(stream_name(name).unwrap_or(name)));
    }

    let streams = Vec::from_iter(topics.iter().filter_map(|topic| stream_name(topic)).map(str::to_owned));
    Ok(Contents { queues, exchanges: (topics.len() - streams.len()) as u64, streams })
}
