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
    items: Vec<Item>,
    /// Number of items before filtering.
    total: usize,
}

struct Item {
    sort_key: Json,
    text: String,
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

        self.total += 1;
        if !self.names.matches(item["name"].as_str().unwrap_or_default()).await {
            return;
        }

        let sort_key =
            self.request.parameter("sort").and_then(|path| field(&item, path)).cloned().unwrap_or_default();
        let text = match self.request.parameter("columns") {
            Some(columns) => select_columns(&item, columns).to_string(),
            None => item.to_string(),
        };
        self.items.push(Item { sort_key, text });
    }

    pub(crate) fn finish(mut self) -> Reply {
        self.names.check_complete()?;

        self.items.sort_by(|a, b| compare(&a.sort_key, &b.sort_key));
        if self.request.flag("sort_reverse") {
            self.items.reverse();
        }

        let Some(page) = self.number("page")? else { return Ok(json_text(array_of(self.items).into())) };
        let page_size = self.number("page_size")?.unwrap_or(PAGE_SIZE_DEFAULT).min(PAGE_SIZE_MAX);

        let filtered_count = self.items.len();
        let items: Vec<Item> =
            self.items.into_iter().skip((page - 1).saturating_mul(page_size)).take(page_size).collect();
        if items.is_empty() && page > 1 {
            return Err(ApiError::invalid("page_out_of_range"));
        }

        let counts = json!({
            "page": page,
            "page_size": page_size,
            "page_count": filtered_count.div_ceil(page_size),
            "item_count": items.len(),
            "filtered_count": filtered_count,
            "total_count": self.total,
        });

        let text = format!("{},\"items\":{}}}", counts.to_string().trim_end_matches('}'), array_of(items));
        Ok(json_text(text.into()))
    }

    fn number(&self, name: &str) -> Result<Option<usize>, ApiError> {
        match self.request.parameter(name).map(str::parse) {
            None => Ok(None),
            Some(Ok(number @ 1..)) => Ok(Some(number)),
            Some(_) => Err(ApiError::invalid(format_args!("{name} must be a positive integer"))),
        }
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
fn array_of(items: Vec<Item>) -> String {
    let mut array = String::with_capacity(2 + items.iter().map(|item| item.text.len() + 1).sum::<usize>());

    array.push('[');
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            array.push(',');
        }
        array.push_str(&item.text);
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
