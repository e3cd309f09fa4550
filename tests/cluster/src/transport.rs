//! Lets ureq use the pipes of a world.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::time::Duration;

use gossip_cdn_world::is_virtual;
use gossip_cdn_world::net::TcpStream;
use gossip_cdn_world::time::Instant;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Agent, Error, Timeout};

/// Returns a client for one request, which gives up after `timeout`. It follows no redirect, and
/// takes no status for an error.
pub fn agent(timeout: Duration) -> Agent {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .allow_non_standard_methods(true);
    if !is_virtual() {
        return config.timeout_global(Some(timeout)).build().into();
    }
    // The timeouts of ureq go by the real clock.
    let deadline = Instant::now() + timeout;
    let config = config.proxy(None).build();
    Agent::with_parts(
        config,
        PipeConnector { deadline },
        DefaultResolver::default(),
    )
}

#[derive(Debug)]
struct PipeConnector {
    deadline: Instant,
}

impl Connector for PipeConnector {
    type Out = PipeTransport;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Self::Out>, Error> {
        let config = details.config;
        Ok(Some(PipeTransport {
            stream: TcpStream::connect(&details.addrs[..])?,
            buffers: LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size()),
            deadline: self.deadline,
        }))
    }
}

#[derive(Debug)]
struct PipeTransport {
    stream: TcpStream,
    buffers: LazyBuffers,
    deadline: Instant,
}

impl PipeTransport {
    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

fn convert(error: io::Error) -> Error {
    if error.kind() == ErrorKind::WouldBlock {
        Error::Timeout(Timeout::Global)
    } else {
        error.into()
    }
}

impl Transport for PipeTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), Error> {
        self.stream.set_write_timeout(Some(self.time_left()))?;
        let output = &self.buffers.output()[..amount];
        self.stream.write_all(output).map_err(convert)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, Error> {
        self.stream.set_read_timeout(Some(self.time_left()))?;
        let input = self.buffers.input_append_buf();
        let count = self.stream.read(input).map_err(convert)?;
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    /// No connection is used twice.
    fn is_open(&mut self) -> bool {
        false
    }
}
