//! Builds the response to a request for a list: filters by `name`, sorts, selects `columns`, and cuts out a `page`.

use crate::error::{ApiError, Reply, json_text};
use crate::name_filter::NameFilter;
use crate::request::ApiRequest;
use serde_json::{Value as Json, json};
use std::cmp::Ordering;

/// RabbitMQ's default and limit for `page_size`.
const PAGE_SIZE_DEFAULT: usize = 100;
const PAGE_SIZE_MAX: usize = 500;

/// Each column is looked up in each item. RabbitMQ's largest objects have fewer fields than this.
const COLUMNS_MAX: usize = 200;

/// A list that is being collected. Items are kept as text, which takes a tenth of the memory.
pub(crate) struct List<'a, 'api> {
    request: &'a ApiRequest<'api>,
    names: NameFilter,
    /// Each item with its sort key.
    items: Vec<(Json, String)>,
    /// Number of items before filtering.
    total: usize,
}

/// The items of a response, and the counts that it has if the request names a page.
pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    pub(crate) counts: Option<Json>,
}

impl<'a, 'api> List<'a, 'api> {
    pub(crate) async fn new(request: &'a ApiRequest<'api>) -> Result<Self, ApiError> {
        // This limits the threads that compile and match expressions.
        if request.flag("use_regex") {
            request.wait_for_large_read().await;
        }

        let pattern = request
            .parameter("name")
            .map(|name| if request.flag("use_regex") { name.into() } else { fancy_regex::escape(name) });
        let names = NameFilter::new(pattern.map(|pattern| format!("(?i){pattern}")).as_deref())?;

        Ok(Self { request, names, items: Vec::new(), total: 0 })
    }

    /// Answers a request with these items.
    pub(crate) async fn of(request: &'a ApiRequest<'api>, items: Vec<Json>) -> Reply {
        let mut list = Self::new(request).await?;
        for item in items {
            list.push(item).await;
        }

        list.finish()
    }

    /// Adds an item, and sometimes lets other tasks run.
    pub(crate) async fn push(&mut self, item: Json) {
        tokio::task::consume_budget().await;

        if self.admits(item["name"].as_str().unwrap_or_default()).await {
            self.items.push((self.sort_key(&item), self.text_of(&item)));
        }
    }

    pub(crate) fn finish(mut self) -> Reply {
        let items = std::mem::take(&mut self.items);

        self.select_page(items)?.into_reply()
    }

    /// Counts an item, and returns whether it passes the filter.
    pub(crate) async fn admits(&mut self, name: &str) -> bool {
        self.total += 1;
        self.names.matches(name).await
    }

    pub(crate) fn sort_key(&self, item: &Json) -> Json {
        self.request.parameter("sort").and_then(|path| field(item, path)).cloned().unwrap_or_default()
    }

    pub(crate) fn text_of(&self, item: &Json) -> String {
        match self.request.parameter("columns") {
            Some(columns) => select_columns(item, columns).to_string(),
            None => item.to_string(),
        }
    }

    /// Sorts the admitted items by their keys, and cuts out the page.
    pub(crate) fn select_page<T>(&self, mut items: Vec<(Json, T)>) -> Result<Page<T>, ApiError> {
        self.names.check_complete()?;

        if self.request.parameter("sort").is_some() {
            items.sort_by(|(a, _), (b, _)| compare(a, b));
        }
        if self.request.flag("sort_reverse") {
            items.reverse();
        }

        let filtered_count = items.len();
        let items = items.into_iter().map(|(_, item)| item);
        let Some(page) = self.number("page")? else {
            return Ok(Page { items: items.collect(), counts: None });
        };
        let page_size = self.number("page_size")?.unwrap_or(PAGE_SIZE_DEFAULT).min(PAGE_SIZE_MAX);

        let items = Vec::from_iter(items.skip((page - 1).saturating_mul(page_size)).take(page_size));
        if items.is_empty() && page > 1 {
            return Err(ApiError::invalid("page_out_of_range"));
        }

        let counts = json!({
            "page": page,
            "page_size": page_size,
            "page_count": filtered_count.div_ceil(page_size),
            "filtered_count": filtered_count,
            "total_count": self.total,
        });
        Ok(Page { items, counts: Some(counts) })
    }

    fn number(&self, name: &str) -> Result<Option<usize>, ApiError> {
        match self.request.parameter(name).map(str::parse) {
            None => Ok(None),
            Some(Ok(number @ 1..)) => Ok(Some(number)),
            Some(_) => Err(ApiError::invalid(format_args!("{name} must be a positive integer"))),
        }
    }
}

impl Page<String> {
    pub(crate) fn into_reply(self) -> Reply {
        let Some(mut counts) = self.counts else { return Ok(json_text(array_of(self.items).into())) };
        counts["item_count"] = self.items.len().into();

        let text =
            format!("{},\"items\":{}}}", counts.to_string().trim_end_matches('}'), array_of(self.items));
        Ok(json_text(text.into()))
    }
}

/// Adds the fields of `more` to an object.
pub(crate) fn with_fields(mut object: Json, more: Json) -> Json {
    if let (Json::Object(fields), Json::Object(more)) = (&mut object, more) {
        fields.extend(more);
    }

    object
}

/// Frees each item when it is copied, so that a large list is never in memory twice.
fn array_of(items: Vec<String>) -> String {
    let mut array = String::with_capacity(2 + items.iter().map(|item| item.len() + 1).sum::<usize>());

    array.push('[');
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            array.push(',');
        }
        array.push_str(&item);
    }
    array.push(']');
    array
}

/// Looks up a path such as `message_stats.publish`.
fn field<'j>(item: &'j Json, path: &str) -> Option<&'j Json> {
    path.split('.').try_fold(item, |value, name| value.get(name))
}

fn select_columns(item: &Json, columns: &str) -> Json {
    let mut selected = json!({});

    for path in columns.split(',').take(COLUMNS_MAX) {
        if let Some(value) = field(item, path) {
            *path.split('.').fold(&mut selected, |object, name| &mut object[name]) = value.clone();
        }
    }

    selected
}

/// Orders numbers by their value, and texts and flags by their own order.
fn compare(a: &Json, b: &Json) -> Ordering {
    let number = |value: &Json| value.as_f64().unwrap_or_default();

    number(a).total_cmp(&number(b)).then(a.as_str().cmp(&b.as_str())).then(a.as_bool().cmp(&b.as_bool()))
}
