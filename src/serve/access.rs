//! Applies the rules of the node's other port to each HTTP request.

use std::panic::{AssertUnwindSafe, catch_unwind};

use axum::extract::Request;
use axum::http::{Method, StatusCode, Uri};
use lovebird_core::ports::access::{Authorizer, Rejection};
use lovebird_transport::web_pages::WebPages;

use super::listener::Visitor;
use super::{Failure, origins, parameters, wait};
use crate::security::{Action, Caller, CallerRole, Denied, Target, Tenants};

#[derive(Clone)]
pub(super) struct Access {
    pub(super) rules: Authorizer,
    pub(super) tenants: Option<Tenants>,
    pub(super) pages: WebPages,
    /// The name of the server's own service.
    pub(super) service: String,
    /// Whether that service has no routes.
    pub(super) is_hidden: bool,
    /// Whether the program's routes apply the rules for tenants themselves.
    pub(super) has_open_routes: bool,
    /// The path and the name of each further service that has routes.
    pub(super) mounts: Vec<(String, String)>,
    pub(super) query_paths: Vec<&'static str>,
    pub(super) probe_paths: Vec<&'static str>,
    /// The path of the OpenAPI document, if it is published. Its route judges each operation in it.
    pub(super) document_path: Option<&'static str>,
}

impl Access {
    /// Adds the caller to the request, or refuses it.
    pub(super) fn check(&self, visitor: &Visitor, request: &mut Request) -> Result<(), Failure> {
        self.pages.check(request, visitor.is_plain).map_err(origins::refusal)?;
        let path = request.uri().path();
        // The probes of load balancers and of Kubernetes have no certificate.
        if matches!(path, "/health" | "/ready") || self.probe_paths.contains(&path) {
            return Ok(());
        }
        let caller = visitor
            .caller
            .clone()
            .map_err(|reason| Failure::refusal(StatusCode::FORBIDDEN, Rejection::Certificate, reason))?;
        let method = request.method();
        let reads_document =
            self.document_path == Some(path) && matches!(*method, Method::GET | Method::HEAD);
        if !reads_document {
            self.judge(&caller, method, path)
                .and_then(|()| self.judge_past(&caller, method, request.uri()))
                .map_err(|denied| Failure::refusal(StatusCode::FORBIDDEN, Rejection::Denied, denied))?;
        }
        if self.tenants.is_some() {
            request.extensions_mut().insert(Tenants::keys_of(&caller));
        }
        request.extensions_mut().insert(caller);
        Ok(())
    }

    pub(super) fn target_of(&self, method: &Method, path: &str) -> (&str, Action) {
        let mounted = self.mounts.iter().find_map(|(prefix, name)| {
            let rest = path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
            Some((name, rest))
        });
        let (service, rest) = mounted.unwrap_or((&self.service, path));
        let action = match (path, rest) {
            ("/status", _) => Action::Status,
            ("/metrics", _) => Action::Monitor,
            (_, "/events") => Action::Subscribe,
            (_, "/queries" | wait::QUERIES) => Action::Query,
            (_, "/commands") if method == Method::POST => Action::Propose,
            _ if self.query_paths.contains(&path) || matches!(*method, Method::GET | Method::HEAD) => {
                Action::Query
            }
            _ => Action::Propose,
        };
        (service, action)
    }

    pub(super) fn judge(&self, caller: &Caller, method: &Method, path: &str) -> Result<(), Denied> {
        let (service, action) = self.target_of(method, path);
        // Whether a command is proposed tells something about the answer to its query.
        if method == Method::POST && path.ends_with(wait::COMMANDS) {
            self.permit(caller, Action::Query, service)?;
        }
        self.permit(caller, action, service)
    }

    /// The parameter `at` asks for a past state. That has data which has since been deleted, like the log.
    fn judge_past(&self, caller: &Caller, method: &Method, uri: &Uri) -> Result<(), Denied> {
        let given: Vec<(String, String)> = parameters::read(uri).unwrap_or_default();
        if given.iter().all(|(name, _)| name != "at") {
            return Ok(());
        }
        let (service, _) = self.target_of(method, uri.path());
        self.permit(caller, Action::Subscribe, service)
    }

    fn permit(&self, caller: &Caller, action: Action, service: &str) -> Result<(), Denied> {
        catch_unwind(AssertUnwindSafe(|| (self.rules)(caller, &action)))
            .unwrap_or_else(|_| Err(Denied::new("the rules for callers have panicked")))?;
        match &self.tenants {
            _ if matches!(action, Action::Status | Action::Monitor) => Ok(()),
            Some(_) if caller.role == CallerRole::Node => {
                Err(Denied::new(format!("{caller} may not {action}: this needs a client certificate")))
            }
            Some(_) if self.has_open_routes && service == self.service => Ok(()),
            Some(tenants) => tenants.check(caller, action, Target::Service(service)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_wait_needs_the_right_to_query_and_its_command_the_right_to_propose() {
        for (rights, expected) in [
            (&[Action::Query][..], [true, false]),
            (&[Action::Propose], [false, false]),
            (&[Action::Query, Action::Propose], [true, true]),
        ] {
            let access = Access {
                rules: Arc::new(|_, action| {
                    rights.contains(action).then_some(()).ok_or_else(|| Denied::new("no"))
                }),
                tenants: None,
                pages: WebPages::new(Ipv4Addr::LOCALHOST.into(), Vec::new()),
                service: "tasks".to_owned(),
                is_hidden: false,
                has_open_routes: false,
                mounts: vec![("/services/points".to_owned(), "points".to_owned())],
                query_paths: Vec::new(),
                probe_paths: Vec::new(),
                document_path: None,
            };
            for below in ["", "/services/points"] {
                let is_allowed =
                    |path| access.judge(&Caller::default(), &Method::POST, &[below, path].concat()).is_ok();
                assert_eq!([wait::QUERIES, wait::COMMANDS].map(is_allowed), expected);
            }
        }
    }
}
