//! Routing: from the head of a request to its response. Only commands have a body that is read, and
//! only when their head was authorized.

mod response;
mod route;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Instant;

use http_body_util::{BodyExt, StreamBody};
use hyper::header::{ALLOW, AUTHORIZATION, HeaderValue, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, StatusCode};
use serde_json::json;

use self::response::{
    EVENT_STREAM, HTML, error, json, page_with, refused, refused_command, respond, streamed,
};
use self::route::Route;
use super::api_types::Events;
use super::commands::CommandError;
use super::connections::{AboutConnections, ConnectionFilter, ConnectionQuery};
use super::event_query::EventQuery;
use super::event_stream;
use super::guard::{Guard, Refusal};
use super::limited_clients::ClientFilter;
use super::link::Link;
use super::node_api::NodeApi;
use super::overview::{self, Overview};
use super::query::Query;
use super::session::NewSession;
use super::shown_config::ConfigQuery;
use super::{assets, metrics};
use crate::base::time;

pub use self::response::{Body, HttpResponse, too_large, too_slow};

/// An authorized request.
#[derive(Clone, Debug)]
pub struct Authorized {
    route: Route,
    query: Query,
    headers: HeaderMap,
    /// Why its page can change nothing.
    read_only: Option<Refusal>,
    /// The session that begins or ends.
    session: Option<NewSession>,
}

impl Authorized {
    /// Whether it is answered by [`stream`].
    pub fn is_stream(&self, method: &Method) -> bool {
        let streamed = [Route::EventStream, Route::OverviewStream].contains(&self.route);
        streamed && method == Method::GET
    }

    /// Whether its body must be read.
    pub fn has_body(&self) -> bool {
        matches!(self.route, Route::Command(_) | Route::KillConnections)
    }
}

/// Authorizes the request `head`, which came over `link`.
///
/// # Errors
/// The response to a request that is refused.
pub fn authorize(head: &Parts, link: Link, guard: &Guard) -> Result<Authorized, Box<HttpResponse>> {
    let route = Route::find(head.uri.path(), &head.method);
    let now = time::unix_ms() / 1000;
    // A header that is there counts: programs that send a cookie as well are no pages.
    // Nobody prolongs a session by its cookie.
    let begins = route == Some(Route::Session) && head.method == Method::POST;
    let shows_token = begins || head.headers.contains_key(AUTHORIZATION);
    let by_session = !shows_token && guard.has_session(&head.headers, now);
    if link.is_careless() && !route.is_some_and(Route::is_public) {
        return Err(Box::new(refused(Refusal::Careless)));
    }
    if !route.is_some_and(Route::accepts_any_host)
        && let Err(refusal) = guard.authorize_reading(link, &head.headers)
    {
        return Err(Box::new(refused(refusal)));
    }
    // First of all: without the token not even the existence of a path is disclosed.
    if !route.is_some_and(Route::is_public)
        && !by_session
        && let Err(refusal) = guard.authenticate(&head.headers)
    {
        let sign_in = route == Some(Route::Index) && head.method == Method::GET;
        return Err(Box::new(if sign_in {
            page_with(refused(refusal), assets::SIGN_IN)
        } else {
            refused(refusal)
        }));
    }
    let Some(route) = route else {
        let what = "unknown path; see /docs/admin-api for the available endpoints";
        return Err(Box::new(error(StatusCode::NOT_FOUND, what)));
    };
    if !route.takes(&head.method) {
        let what = format!("method not allowed; this path accepts {}", route.allow());
        let mut response = error(StatusCode::METHOD_NOT_ALLOWED, &what);
        response.headers_mut().insert(ALLOW, HeaderValue::from_static(route.allow()));
        return Err(Box::new(response));
    }
    if route.changes() {
        let authorized = match by_session {
            true => guard.authorize_page_change(link, &head.headers, now),
            false => guard.authorize_change(link, &head.headers),
        };
        authorized.map_err(|refusal| Box::new(refused(refusal)))?;
    }
    let sessions = guard.sessions().filter(|_| route == Route::Session);
    let query = Query::of(&head.uri);
    let secure = link.secure || guard.is_secure_outside(&head.headers);
    Ok(Authorized {
        route,
        headers: head.headers.clone(),
        read_only: guard.read_only(link, &head.headers, query.get("origin")),
        query,
        session: sessions.map(|sessions| match head.method == Method::DELETE {
            true => NewSession { cookie: sessions.end(), change: String::new() },
            false => sessions.begin(now, secure),
        }),
    })
}

/// The response to an authorized request; `body` is empty where none is read. HEAD gets the
/// response to GET; the server leaves its body out.
pub async fn handle(request: Authorized, body: &[u8], api: &dyn NodeApi) -> HttpResponse {
    let Authorized { route, query, headers, read_only, session } = request;
    match route {
        Route::Index => page_with(respond(StatusCode::OK, HTML, ""), assets::INDEX),
        Route::Manual(page) => {
            page_with(respond(StatusCode::OK, HTML, ""), page.html(query.get("q")))
        }
        Route::Asset(kind, text) => respond(StatusCode::OK, kind, text),
        Route::Session => {
            let change = session.as_ref().map(|session| &session.change);
            let mut response = json(StatusCode::OK, &json!({ "change": change }));
            let cookie = session.and_then(|new| HeaderValue::from_str(&new.cookie).ok());
            response.headers_mut().extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
            response
        }
        Route::Overview => match overview::stream::next(api.overviews()).await {
            Some(overview) => {
                let read_only = read_only.map(|refusal| refusal.text().to_owned());
                json(StatusCode::OK, &Overview { read_only, ..Overview::clone(&overview) })
            }
            None => error(StatusCode::SERVICE_UNAVAILABLE, "this node has stopped"),
        },
        Route::Live => json(StatusCode::OK, &json!({ "alive": true })),
        Route::Ready => ready(api),
        Route::Metrics => match metrics::render(api) {
            Ok(text) => respond(StatusCode::OK, metrics::CONTENT_TYPE, text),
            Err(fault) => error(StatusCode::INTERNAL_SERVER_ERROR, &fault.to_string()),
        },
        Route::View(view) => match query.everywhere() {
            Ok(true) => json(StatusCode::OK, &api.view_of_all(view).await),
            Err(refused) => refused_command(&refused),
            Ok(false) => match api.view(view) {
                Ok(shown) => json(StatusCode::OK, &shown),
                Err(fault) => error(StatusCode::INTERNAL_SERVER_ERROR, &fault.to_string()),
            },
        },
        Route::Peers => json(StatusCode::OK, &api.peer_links().await),
        Route::Events => match events(&query, &headers, api).await {
            Ok((_, events)) => json(StatusCode::OK, &events),
            Err(why) => error(StatusCode::BAD_REQUEST, &why),
        },
        Route::Connections => {
            let asked = ConnectionQuery::of(&query).map(AboutConnections::List);
            about_connections(asked, &query, api).await
        }
        Route::KillConnections => {
            let asked = ConnectionFilter::of_body(body).map(AboutConnections::Kill);
            about_connections(asked, &query, api).await
        }
        // HEAD: a GET is streamed.
        Route::EventStream | Route::OverviewStream => respond(StatusCode::OK, EVENT_STREAM, ""),
        Route::LimitedClients => match ClientFilter::of(&query) {
            Ok(filter) => json(StatusCode::OK, &api.limited_clients(filter).await),
            Err(refused) => refused_command(&refused),
        },
        Route::Config => config(&query, api),
        Route::Reload => match api.reload() {
            Ok(number) => json(StatusCode::ACCEPTED, &json!({ "reload": number })),
            Err(why) => error(StatusCode::CONFLICT, &why),
        },
        Route::Leave => {
            api.leave();
            json(StatusCode::ACCEPTED, &json!({ "leaving": true }))
        }
        Route::Command(kind) => {
            let done = match kind.read(body) {
                Ok(command) => api.run_command(command).await,
                Err(refused) => Err(refused),
            };
            match done {
                Ok(done) => json(StatusCode::OK, &json!({ "done": done })),
                Err(refused) => refused_command(&refused),
            }
        }
    }
}

async fn about_connections(
    asked: Result<AboutConnections, CommandError>,
    query: &Query,
    api: &dyn NodeApi,
) -> HttpResponse {
    let (asked, everywhere) = match (asked, query.everywhere()) {
        (Ok(asked), Ok(everywhere)) => (asked, everywhere),
        (Err(refused), _) | (_, Err(refused)) => return refused_command(&refused),
    };
    match api.about_connections(asked, everywhere).await {
        Ok(answer) => json(StatusCode::OK, &answer),
        Err(refused) => refused_command(&refused),
    }
}

/// The response to a request for a stream; it goes on after this returns, and ends when its
/// connection is to close: a stream that is cut is an error to browsers.
pub async fn stream(request: Authorized, api: &Arc<dyn NodeApi>, closes: Instant) -> HttpResponse {
    if request.route == Route::OverviewStream {
        let mut response = streamed();
        let read_only = request.read_only.map(Refusal::text);
        let overviews = overview::stream::stream(Arc::clone(api), read_only, closes);
        if request.query.get("since").is_none() {
            *response.body_mut() = StreamBody::new(overviews).boxed_unsync();
            return response;
        }
        let query = match EventQuery::of(&request.query, &request.headers) {
            Ok(query) => query,
            Err(why) => return error(StatusCode::BAD_REQUEST, &why),
        };
        let events = event_stream::among_others(Arc::clone(api), query, closes);
        *response.body_mut() =
            StreamBody::new(event_stream::joined(overviews, events)).boxed_unsync();
        return response;
    }
    match events(&request.query, &request.headers, &**api).await {
        Ok((query, first)) => {
            let mut response = streamed();
            let events = event_stream::stream(Arc::clone(api), query, first, closes);
            *response.body_mut() = StreamBody::new(events).boxed_unsync();
            response
        }
        Err(why) => error(StatusCode::BAD_REQUEST, &why),
    }
}

async fn events(
    query: &Query,
    headers: &HeaderMap,
    api: &dyn NodeApi,
) -> Result<(EventQuery, Events), String> {
    let query = EventQuery::of(query, headers)?;
    let events = api.events(&query).await?;
    Ok((query, events))
}

/// The response to whatever is asked where only probes are answered.
pub fn readiness(api: &dyn NodeApi) -> HttpResponse {
    let (status, text) = match api.ready() {
        Ok(()) => (StatusCode::OK, "ready\n"),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n"),
    };
    respond(status, "text/plain; charset=utf-8", text)
}

fn ready(api: &dyn NodeApi) -> HttpResponse {
    match api.ready() {
        Ok(()) => json(StatusCode::OK, &json!({ "ready": true, "reasons": [] })),
        Err(reasons) => {
            let body = json!({ "ready": false, "reasons": reasons });
            json(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

fn config(query: &Query, api: &dyn NodeApi) -> HttpResponse {
    let asked = match ConfigQuery::of(query) {
        Ok(asked) => asked,
        Err(refused) => return refused_command(&refused),
    };
    match (query.get("format"), api.config(&asked)) {
        (None | Some("json"), Ok(config)) => json(StatusCode::OK, &config),
        (Some("yaml"), Ok(config)) => respond(StatusCode::OK, "application/yaml", config.yaml),
        (Some(_), Ok(_)) => error(StatusCode::BAD_REQUEST, "`format` must be `json` or `yaml`"),
        (_, Err(why)) => error(StatusCode::NOT_FOUND, &why),
    }
}
