//! The frame that all pages share: navigation, notices, the headline ([`Verdict`]) and the footer.

use crate::diagnosis::{Outage, serving_nodes};
use crate::view::{
    Button, Count, Level, Root, Sentence, TOKEN_FIELD, Url, Verdict, escape_invisible, shorten,
};
use crate::visit::{Failure, ProblemCounts, Visit};
use askama::Template;
use axum::http::StatusCode;
use quorate_client::Reason;

/// The menu lists at most this many virtual hosts. When it is full, it links to the list of all of them.
const VHOSTS_LISTED_MAX: usize = 50;

/// An entry of the navigation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tab {
    Overview,
    Queues,
    DeadLetters,
    Topics,
    Policies,
    Links,
    VirtualHosts,
    Nodes,
    Connections,
    Access,
}

/// The label and the path of each tab, in the order of [`Tab`].
const TABS: [(Tab, &str, &str); 10] = [
    (Tab::Overview, "Overview", "/"),
    (Tab::Queues, "Queues", "/queues"),
    (Tab::DeadLetters, "Dead letters", "/dead-letters"),
    (Tab::Topics, "Topics", "/topics"),
    (Tab::Policies, "Policies", "/policies"),
    (Tab::Links, "Links", "/links"),
    (Tab::VirtualHosts, "Virtual hosts", "/virtual-hosts"),
    (Tab::Nodes, "Nodes", "/nodes"),
    (Tab::Connections, "Connections", "/connections"),
    (Tab::Access, "Users", "/access"),
];

impl Tab {
    pub(crate) fn url(self, visit: &Visit) -> Url {
        visit.link(TABS[self as usize].2)
    }

    /// A link to the tab's page, labelled with its name.
    pub(crate) fn link(self, visit: &Visit) -> Sentence {
        Sentence::default().link(TABS[self as usize].1, self.url(visit))
    }
}

/// The content of a page, without its frame.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) verdict: Verdict,
    /// HTML from a template.
    pub(crate) body: String,
    pub(crate) tab: Option<Tab>,
    pub(crate) status: StatusCode,
    /// Whether the browser receives updates of the page. False for forms and search results, for example.
    pub(crate) is_live: bool,
    /// The page that the browser loads next by itself, because this one only shows progress.
    pub(crate) continues_at: Option<Url>,
}

/// The result of an action, shown once at the top of the next page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notice {
    pub(crate) text: String,
    /// The `quorate` command that is equivalent to the action. May be empty.
    pub(crate) command: String,
}

impl Page {
    pub(crate) fn new(verdict: Verdict, body: &impl Template) -> Result<Self, Failure> {
        Ok(Self { body: body.render()?, ..Self::without_body(verdict) })
    }

    pub(crate) fn without_body(verdict: Verdict) -> Self {
        Self {
            verdict,
            body: String::new(),
            tab: None,
            status: StatusCode::OK,
            is_live: true,
            continues_at: None,
        }
    }

    /// A page that explains why another page or a form cannot be shown.
    pub(crate) fn failure(visit: &Visit, failure: &Failure) -> Self {
        let has_stopped = Outage::of(&visit.sample.status).is_some_and(|outage| outage.level == Level::Bad);
        if has_stopped && failure.status() == StatusCode::SERVICE_UNAVAILABLE {
            let verdict = Verdict {
                evidence: "This page cannot be shown until the outage ends.".into(),
                buttons: vec![Button::link("Check the nodes", visit.link("/nodes"))],
                ..Verdict::default()
            };
            return Self { status: failure.status(), ..Self::without_body(verdict) };
        }

        let mut evidence = Sentence::from_message(&failure.to_string());
        let answer = match (failure, failure.status()) {
            (Failure::NoLeader, _) => {
                evidence = Sentence::from(
                    "A majority of the nodes answers, so this should take only a few seconds.",
                );
                format!("The virtual host {} is electing a leader.", shorten(&visit.vhost))
            }
            (_, StatusCode::FORBIDDEN) => "You do not have the permission for this.".to_owned(),
            (_, StatusCode::NOT_FOUND) => "This does not exist, or no longer does.".to_owned(),
            (_, StatusCode::SERVICE_UNAVAILABLE) => "This node cannot answer now.".to_owned(),
            _ => "This page cannot be shown.".to_owned(),
        };
        let button = match (failure.reason(), failure.status()) {
            (Some(Reason::PermissionDenied), _) => {
                Button::link("See your permissions", visit.link("/access"))
            }
            (_, StatusCode::SERVICE_UNAVAILABLE) => Button::link("Check the nodes", visit.link("/nodes")),
            _ => Button::link("Open the overview", visit.url.root().url("/")),
        };
        let verdict = Verdict { buttons: vec![button], ..Verdict::new("", answer, evidence) };
        Self { status: failure.status(), ..Self::without_body(verdict) }
    }

    /// Renders the whole document. The caller must fill the viewer's CSRF token into its forms (see [`TOKEN_FIELD`]).
    pub(crate) fn to_html(&self, visit: &Visit, notice: Option<&Notice>, can_sign_out: bool) -> String {
        let ProblemCounts { behind, dead_letters, .. } = visit.problem_counts(&visit.vhost);
        let visible = visit.sample.vhosts.keys().filter(|name| visit.viewer.sees_vhost(name));
        let vhosts = visible.map(String::as_str).take(VHOSTS_LISTED_MAX).collect();

        // The overview has a shortage as its own answer.
        let shortage =
            || Outage::of_shortage(&visit.sample.status).filter(|_| self.tab != Some(Tab::Overview));
        let outage = Outage::of(&visit.sample.status).or_else(shortage);

        let root = visit.url.root();
        let layout =
            Layout { page: self, visit, root, outage, notice, can_sign_out, behind, dead_letters, vhosts };
        escape_invisible(&layout.render().unwrap_or_else(|error| error.to_string()))
    }
}

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    page: &'a Page,
    visit: &'a Visit,
    root: &'a Root,
    outage: Option<Outage>,
    notice: Option<&'a Notice>,
    can_sign_out: bool,
    behind: u64,
    dead_letters: u64,
    vhosts: Vec<&'a str>,
}

impl Layout<'_> {
    /// The label and the path of each tab, and whether it is the current one.
    fn tabs(&self) -> [(&'static str, &'static str, bool); TABS.len()] {
        TABS.map(|(tab, label, path)| (label, path, self.page.tab == Some(tab)))
    }

    /// The URL of the current tab, or of the overview. The virtual host menu links to it.
    fn tab_url(&self) -> Url {
        self.page.tab.unwrap_or(Tab::Overview).url(self.visit)
    }

    fn events_url(&self) -> Url {
        self.root
            .url("/events")
            .with_params(self.visit.params.clone())
            .with("vhost", &self.visit.vhost)
            .with("page", self.visit.url.path())
    }

    /// The ID and dashboard URL of the other nodes that serve clients. A URL that equals this node's own is left out, because it would not
    /// lead to the other node.
    fn other_dashboards(&self) -> impl Iterator<Item = (u64, &str)> {
        let status = &self.visit.sample.status;
        let own =
            status.nodes.iter().find(|node| node.id == status.node).map(|node| node.dashboard_url.as_str());
        let urls = serving_nodes(status).map(|node| (node.id, node.dashboard_url.as_str()));
        urls.filter(move |(_, url)| url.starts_with("http") && Some(*url) != own)
    }

    fn is_vhost_menu_full(&self) -> bool {
        self.vhosts.len() == VHOSTS_LISTED_MAX
    }
}
