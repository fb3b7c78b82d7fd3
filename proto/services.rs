//! Generates the gRPC clients and servers of the services in the `.proto` files. Used by `build.rs`.
//!
//! The generated types have the names that tonic's generator would give them. Unlike that generator's output, they
//! contain almost no logic, but call the shared code in `src/grpc/`. This shortens the build, because tonic's generic
//! code is then compiled once instead of once for each RPC.

use prost_build::{Comments, Method, Service, ServiceGenerator};

/// The package of the services that users call. The decoded size of their requests is bounded.
const ADMIN_PACKAGE: &str = "dohle.admin.v1";

pub struct Generator;

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, out: &mut String) {
        out.push_str(&write_client(&service));
        out.push_str(&write_server(&service));
    }
}

fn write_client(service: &Service) -> String {
    let name = &service.name;
    let module = to_snake_case(name);
    let docs = write_docs(&service.comments);
    let methods: String = service.methods.iter().map(|method| write_client_method(service, method)).collect();
    format!(
        "
/// The client of the `{name}` service.
pub mod {module}_client {{
    use crate::grpc::client;

{docs}
    #[derive(Clone, Debug)]
    pub struct {name}Client<T>(tonic::client::Grpc<T>);

    impl<T: client::Transport> {name}Client<T> {{
        pub fn new(transport: T) -> Self {{
            Self(tonic::client::Grpc::new(transport))
        }}

        /// Limits the size of a response message. The default is 4 MiB.
        pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
            Self(self.0.max_decoding_message_size(bytes))
        }}

        /// Limits the size of a request message. By default, there is no limit.
        pub fn max_encoding_message_size(self, bytes: usize) -> Self {{
            Self(self.0.max_encoding_message_size(bytes))
        }}
{methods}    }}
}}
"
    )
}

fn write_client_method(service: &Service, method: &Method) -> String {
    let name = &method.name;
    let docs = write_docs(&method.comments);
    let path = method_path(service, method);
    let input = qualify(&method.input_type);
    let output = qualify(&method.output_type);
    let (request_trait, messages) = if method.client_streaming {
        (format!("IntoStreamingRequest<Message = {input}>"), "many_messages(request.into_streaming_request())")
    } else {
        (format!("IntoRequest<{input}>"), "one_message(request.into_request())")
    };
    let (response, call) = if method.server_streaming {
        (format!("crate::grpc::Streaming<{output}>"), "open_stream")
    } else {
        (output, "call")
    };
    format!(
        "
{docs}
        pub async fn {name}(
            &mut self,
            request: impl tonic::{request_trait},
        ) -> Result<tonic::Response<{response}>, tonic::Status> {{
            client::{call}(&mut self.0, \"{path}\", client::{messages}).await
        }}
"
    )
}

fn write_server(service: &Service) -> String {
    let Service { name, package, proto_name, .. } = service;
    let module = to_snake_case(name);
    let docs = write_docs(&service.comments);
    let methods: String = service.methods.iter().map(write_trait_method).collect();
    let routes: String = service.methods.iter().map(|method| write_route(service, method)).collect();
    format!(
        "
/// The server of the `{name}` service.
pub mod {module}_server {{
    use std::sync::Arc;
    use std::task::{{Context, Poll}};

    use tonic::body::Body;

    use crate::grpc::server;

    pub const SERVICE_NAME: &str = \"{package}.{proto_name}\";

{docs}
    pub trait {name}: Send + Sync + 'static {{{methods}    }}

    /// Routes gRPC calls to an implementation of [`{name}`].
    pub struct {name}Server<T>(Arc<T>, server::Limits);
{}
    impl<T: {name}> tower::Service<http::Request<Body>> for {name}Server<T> {{
        type Response = http::Response<Body>;
        type Error = std::convert::Infallible;
        type Future = server::HttpReply;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {{
            Poll::Ready(Ok(()))
        }}

        fn call(&mut self, request: http::Request<Body>) -> Self::Future {{
            let service = Arc::clone(&self.0);
            match request.uri().path() {{{routes}
                _ => server::reject_unknown_method(),
            }}
        }}
    }}
}}
",
        write_server_methods(name)
    )
}

fn write_server_methods(name: &str) -> String {
    format!(
        "
    impl<T> {name}Server<T> {{
        pub fn new(service: T) -> Self {{
            Self(Arc::new(service), server::Limits::default())
        }}

        /// Limits the size of a request message. The default is 4 MiB.
        pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {{
            self.1.max_decoding_bytes = Some(bytes);
            self
        }}

        /// Limits the size of a response message. By default, there is no limit.
        pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {{
            self.1.max_encoding_bytes = Some(bytes);
            self
        }}
    }}

    impl<T> Clone for {name}Server<T> {{
        fn clone(&self) -> Self {{
            Self(Arc::clone(&self.0), self.1)
        }}
    }}

    impl<T> tonic::server::NamedService for {name}Server<T> {{
        const NAME: &'static str = SERVICE_NAME;
    }}
"
    )
}

/// Writes a method that a service implements with a plain `async fn`.
///
/// `async_trait` would give each method bounds between lifetimes. The compiler caches no proof under such bounds, so it
/// would prove again for each method that all of the service's state is `Send` and `Sync`, which takes seconds.
fn write_trait_method(method: &Method) -> String {
    let name = &method.name;
    let docs = write_docs(&method.comments);
    let mut input = qualify(&method.input_type);
    let mut output = qualify(&method.output_type);
    if method.client_streaming {
        input = format!("crate::grpc::Streaming<{input}>");
    }
    if method.server_streaming {
        output = format!("crate::grpc::ResponseStream<{output}>");
    }
    format!(
        "
{docs}
        fn {name}(
            &self,
            request: tonic::Request<{input}>,
        ) -> impl Future<Output = Result<tonic::Response<{output}>, tonic::Status>> + Send;
"
    )
}

/// Writes the `match` arm that decodes a request, calls the service's method, and passes on its response.
fn write_route(service: &Service, method: &Method) -> String {
    let name = &method.name;
    let path = method_path(service, method);
    let (serve, decode) = if method.client_streaming {
        ("serve_stream", "decode_stream(request)".to_owned())
    } else if service.package == ADMIN_PACKAGE {
        let message_type = method.input_proto_type.trim_start_matches('.');
        ("serve", format!("decode_admin_message(request, {message_type:?})?"))
    } else {
        ("serve", "decode_message(request)?".to_owned())
    };
    let messages = if method.server_streaming { "many_messages" } else { "one_message" };
    format!(
        "
                \"{path}\" => server::{serve}(self.1, request, Box::new(move |request| Box::pin(async move {{
                    Ok(server::{messages}(T::{name}(&service, server::{decode}).await?))
                }}))),"
    )
}

fn method_path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

/// Returns the path of a message type as seen from the module of a client or a server.
fn qualify(message_type: &str) -> String {
    format!("super::{message_type}")
}

fn write_docs(comments: &Comments) -> String {
    let mut docs = String::new();
    comments.append_with_indent(2, &mut docs);
    docs.trim_end().to_owned()
}

fn to_snake_case(name: &str) -> String {
    let mut snake_case = String::new();
    for (position, character) in name.char_indices() {
        if position > 0 && character.is_ascii_uppercase() {
            snake_case.push('_');
        }
        snake_case.push(character.to_ascii_lowercase());
    }
    snake_case
}
