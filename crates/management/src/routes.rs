//! Selects the handler of a request by its method and path. Each handler checks its own permissions.

use crate::bindings::{self, Ends, Side};
use crate::error::{ApiError, Reply, ok, with_status};
use crate::request::ApiRequest;
use crate::{
    cluster, connections, definitions, exchanges, health, hosts, links, messages, policies, queues, users,
};
use axum::http::{Method, StatusCode};
use connections::Selection;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use quorate_topology::PolicyKind::{Operator, User};
use serde_json::json;

type Handler<'a> = BoxFuture<'a, Reply>;

pub(crate) fn dispatch<'a>(request: &'a ApiRequest<'_>, method: &Method, path: &'a [&str]) -> Handler<'a> {
    let handler = match method.as_str() {
        "GET" | "HEAD" => get_object(request, path).or_else(|| get_list(request, path)),
        "PUT" => put(request, path),
        "POST" => post(request, path),
        "DELETE" => delete(request, path),
        _ => None,
    };

    handler.unwrap_or_else(|| ready(unknown(method, path)).boxed())
}

fn get_object<'a>(r: &'a ApiRequest<'_>, path: &'a [&str]) -> Option<Handler<'a>> {
    Some(match *path {
        ["overview"] => cluster::overview(r).boxed(),
        ["cluster-name"] => ready(ok(&json!({ "name": cluster::NAME }))).boxed(),
        ["feature-flags"] => ready(cluster::feature_flags()).boxed(),
        ["whoami"] => ready(users::who_am_i(r)).boxed(),
        ["nodes"] => cluster::list_nodes(r).boxed(),
        ["nodes", node] => cluster::get_node(r, node).boxed(),
        ["nodes", node, "memory"] => cluster::get_memory(r, node).boxed(),
        ["aliveness-test", host] => health::test_aliveness(r, host).boxed(),
        ["healthchecks", "node"] => health::check_node(r, None).boxed(),
        ["healthchecks", "node", node] => health::check_node(r, Some(node)).boxed(),
        ["health", "checks", ref check @ ..] => health::check(r, check).boxed(),

        ["vhosts"] => hosts::list(r).boxed(),
        ["vhosts", host] => hosts::get(r, host).boxed(),
        ["vhosts", host, "permissions"] => users::list_permissions(r, Some(host), None).boxed(),
        ["vhosts", host, "connections"] => connections::list(r, Selection::Host(host)).boxed(),
        ["vhosts", host, "channels"] => connections::list_channels(r, Selection::Host(host)).boxed(),

        ["queues", "detailed"] => queues::list(r, None).boxed(),
        ["queues", host, queue] => queues::get(r, host, queue).boxed(),
        ["queues", host, queue, "bindings"] => bindings::list_of(r, host, Side::Queue, queue).boxed(),
        ["exchanges", host, name] => exchanges::get(r, host, name).boxed(),
        ["exchanges", host, name, "bindings", "source"] => {
            bindings::list_of(r, host, Side::Source, name).boxed()
        }
        ["exchanges", host, name, "bindings", "destination"] => {
            bindings::list_of(r, host, Side::Exchange, name).boxed()
        }
        ["bindings", _, _, _, _, _] => bindings::list_between(r, Ends::of(path)?).boxed(),
        ["bindings", _, _, _, _, _, key] => bindings::get(r, Ends::of(path)?, key).boxed(),

        ["policies", host, name] => policies::get(r, User, host, name).boxed(),
        ["operator-policies", host, name] => policies::get(r, Operator, host, name).boxed(),

        ["parameters"] => links::list_parameters(r, None, None).boxed(),
        ["parameters", component] => links::list_parameters(r, Some(component), None).boxed(),
        ["parameters", component, host] => links::list_parameters(r, Some(component), Some(host)).boxed(),
        ["parameters", component, host, name] => links::get_parameter(r, component, host, name).boxed(),
        ["shovels", "vhost", host, name] => links::get_shovel(r, host, name).boxed(),

        ["users"] => users::list(r, |_| true).boxed(),
        ["users", "without-permissions"] => {
            users::list(r, |user| user.grants.is_empty() && user.roles.is_empty()).boxed()
        }
        ["users", user] => users::get(r, user).boxed(),
        ["users", user, "permissions"] => users::list_permissions(r, None, Some(user)).boxed(),
        ["permissions"] => users::list_permissions(r, None, None).boxed(),
        ["permissions", host, user] => users::get_permission(r, host, user).boxed(),
        ["topic-permissions"] => users::list_topic_permissions(r, None, None).boxed(),
        ["vhosts", host, "topic-permissions"] => users::list_topic_permissions(r, Some(host), None).boxed(),
        ["users", user, "topic-permissions"] => users::list_topic_permissions(r, None, Some(user)).boxed(),
        ["topic-permissions", host, user] => users::get_topic_permissions(r, host, user, None).boxed(),
        ["topic-permissions", host, user, name] => {
            users::get_topic_permissions(r, host, user, Some(name)).boxed()
        }

        ["connections"] => connections::list(r, Selection::All).boxed(),
        ["connections", "username", user] => connections::list(r, Selection::User(user)).boxed(),
        ["connections", name] => connections::get(r, name).boxed(),
        ["connections", name, "channels"] => connections::list_channels(r, Selection::Name(name)).boxed(),
        ["channels"] => connections::list_channels(r, Selection::All).boxed(),
        ["channels", name] => connections::get_channel(r, name).boxed(),
        _ => return None,
    })
}

/// The lists that cover one virtual host, or all.
fn get_list<'a>(r: &'a ApiRequest<'_>, path: &'a [&str]) -> Option<Handler<'a>> {
    let ([list] | [list, _]) = *path else { return None };
    let host = path.get(1).copied();

    Some(match list {
        "queues" => queues::list(r, host).boxed(),
        "exchanges" => exchanges::list(r, host).boxed(),
        "bindings" => bindings::list(r, host).boxed(),
        "consumers" => connections::list_consumers(r, host.map_or(Selection::All, Selection::Host)).boxed(),
        "policies" => policies::list(r, User, host).boxed(),
        "operator-policies" => policies::list(r, Operator, host).boxed(),
        "federation-links" => links::list_federation_links(r, host).boxed(),
        "shovels" => links::list_shovels(r, host).boxed(),
        "vhost-limits" => hosts::list_limits(r, host).boxed(),
        "definitions" => definitions::export(r, host).boxed(),
        _ => return None,
    })
}

fn put<'a>(r: &'a ApiRequest<'_>, path: &'a [&str]) -> Option<Handler<'a>> {
    Some(match *path {
        ["vhosts", host] => hosts::put(r, host).boxed(),
        ["vhost-limits", host, limit] => hosts::put_limit(r, host, limit).boxed(),
        ["queues", host, queue] => queues::put(r, host, queue).boxed(),
        ["exchanges", host, name] => exchanges::put(r, host, name).boxed(),
        ["policies", host, name] => policies::put(r, User, host, name).boxed(),
        ["operator-policies", host, name] => policies::put(r, Operator, host, name).boxed(),
        ["parameters", component, host, name] => links::put(r, component, host, name).boxed(),
        ["users", user] => users::put(r, user).boxed(),
        ["permissions", host, user] => users::put_permission(r, host, user).boxed(),
        ["topic-permissions", host, user] => users::put_topic_permission(r, host, user).boxed(),
        ["feature-flags", flag, "enable"] => ready(cluster::enable_feature_flag(r, flag)).boxed(),
        _ => return None,
    })
}

fn post<'a>(r: &'a ApiRequest<'_>, path: &'a [&str]) -> Option<Handler<'a>> {
    Some(match *path {
        ["definitions"] => definitions::import(r, None).boxed(),
        ["definitions", host] => definitions::import(r, Some(host)).boxed(),
        ["vhosts", host, "deletion", "protection"] => hosts::protect(r, host, true).boxed(),
        ["queues", host, queue, "get"] => messages::get(r, host, queue).boxed(),
        ["exchanges", host, name, "publish"] => messages::publish(r, host, name).boxed(),
        ["bindings", _, _, _, _, _] => bindings::create(r, Ends::of(path)?).boxed(),
        ["users", "bulk-delete"] => users::delete_many(r).boxed(),
        _ => return None,
    })
}

fn delete<'a>(r: &'a ApiRequest<'_>, path: &'a [&str]) -> Option<Handler<'a>> {
    Some(match *path {
        ["vhosts", host] => hosts::delete(r, host).boxed(),
        ["vhosts", host, "deletion", "protection"] => hosts::protect(r, host, false).boxed(),
        ["vhost-limits", host, limit] => hosts::delete_limit(r, host, limit).boxed(),
        ["queues", host, queue] => queues::delete(r, host, queue).boxed(),
        ["queues", host, queue, "contents"] => queues::purge(r, host, queue).boxed(),
        ["exchanges", host, name] => exchanges::delete(r, host, name).boxed(),
        ["bindings", _, _, _, _, _, key] => bindings::delete(r, Ends::of(path)?, key).boxed(),
        ["policies", host, name] => policies::delete(r, User, host, name).boxed(),
        ["operator-policies", host, name] => policies::delete(r, Operator, host, name).boxed(),
        ["parameters", component, host, name] => links::delete(r, component, host, name).boxed(),
        ["shovels", "vhost", host, name] => links::delete(r, "shovel", host, name).boxed(),
        ["shovels", "vhost", host, name, "restart"] => links::restart_shovel(r, host, name).boxed(),
        ["users", user] => users::delete(r, user).boxed(),
        ["permissions", host, user] => users::delete_permission(r, host, user).boxed(),
        ["topic-permissions", host, user] => users::delete_topic_permissions(r, host, user, None).boxed(),
        ["topic-permissions", host, user, name] => {
            users::delete_topic_permissions(r, host, user, Some(name)).boxed()
        }
        ["connections", "username", user] => connections::close(r, Selection::User(user)).boxed(),
        ["connections", name] => connections::close(r, Selection::Name(name)).boxed(),
        _ => return None,
    })
}

/// For a feature that Quorate lacks, a list is empty, an object is missing, and a change is refused.
fn unknown(method: &Method, path: &[&str]) -> Reply {
    let (feature, is_list) = match path {
        ["global-parameters" | "cluster-name", rest @ ..] => ("global parameters", rest.is_empty()),
        ["user-limits", rest @ ..] => ("user limits: use `quorate quota set`", rest.len() <= 1),
        ["deprecated-features" | "extensions" | "stream", ..] => ("this part of the API", true),
        _ if method == Method::GET => return Err(ApiError::NotFound),
        _ => {
            let reason = format!("Quorate does not support {method} for this path");
            return Ok(with_status(
                StatusCode::METHOD_NOT_ALLOWED,
                &json!({ "error": "method_not_allowed", "reason": reason }),
            ));
        }
    };

    match method.as_str() {
        "GET" if is_list => ok(&json!([])),
        "GET" | "DELETE" => Err(ApiError::NotFound),
        _ => Err(ApiError::unsupported(feature)),
    }
}
