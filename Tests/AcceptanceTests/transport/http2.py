"""An HTTP/2 client that interleaves request bodies. The h2 library enforces framing and flow control."""

import collections
import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import h2.config
import h2.connection
import h2.events
import h2.settings

from .channel import FAST, Channel, Endpoint, Pace
from .messages import HangError, IncompleteResponseError, Request, Response
from .sizes import fragment_size

DEFAULT_WINDOW_BYTES = 65_535
LARGE_WINDOW_BYTES = 1 << 30


@dataclass(frozen=True)
class Http2Options:
    stream_window_bytes: int = DEFAULT_WINDOW_BYTES
    connection_window_bytes: int = DEFAULT_WINDOW_BYTES
    half_close: bool = False
    """Requires windows that hold every response, because the client cannot send WINDOW_UPDATE afterwards."""

    def client(self, endpoint: Endpoint, rng: random.Random, pace: Pace = FAST) -> "Http2Client":
        return Http2Client(self, endpoint, rng, pace)


class _GracefulConnection(h2.connection.H2Connection):
    """Lets open streams finish after GOAWAY, as RFC 9113 section 6.8 requires. h2 rejects all frames after one."""

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[Any]]:
        if frame.error_code:
            raise IncompleteResponseError(f"GOAWAY with error code {frame.error_code}")
        return [], []


class Http2Connection:
    """One connection. Callers can withhold flow-control credit and observe the order in which bytes arrive."""

    def __init__(self, options: Http2Options, endpoint: Endpoint, rng: random.Random, pace: Pace = FAST) -> None:
        self.channel = Channel(endpoint, "h2", pace)
        self.on_complete: Callable[[Response], None] = lambda response: None
        """Called when a response ends, before any later frame is processed."""
        self._options, self._endpoint, self._rng = options, endpoint, rng
        self._queued: collections.deque[tuple[Request, Response]] = collections.deque()
        self._responses: dict[int, Response] = {}
        self._unsent_bodies: dict[int, memoryview] = {}
        self._credit_owed: collections.Counter[int] = collections.Counter()
        """Bytes received and not yet returned by WINDOW_UPDATE, by stream ID. ID 0 is the connection."""
        self._has_settings = self._is_half_closed = False
        self._h2 = _GracefulConnection(h2.config.H2Configuration(header_encoding="utf-8"))
        self._h2.local_settings = h2.settings.Settings(
            initial_values={h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: options.stream_window_bytes})
        self._h2.initiate_connection()
        if extra := options.connection_window_bytes - DEFAULT_WINDOW_BYTES:
            self._h2.increment_flow_control_window(extra)
        self.run_until(lambda: self._has_settings)

    def submit(self, request: Request) -> Response:
        """Queues a request. The returned response fills in during `run_until`."""
        response = Response()
        self._queued.append((request, response))
        return response

    def run_until(self, condition: Callable[[], object], grants: Callable[[int], bool] = lambda _: True) -> None:
        """Exchanges frames until `condition` holds. Returns credit only for the stream IDs that `grants` accepts."""
        while not condition():
            if not self._is_half_closed:
                self._grant_credit(grants)
                self._send()
            try:
                data = self.channel.receive()
            except (HangError, IncompleteResponseError) as error:
                error.add_note(self._describe())
                raise
            if not data:
                raise IncompleteResponseError(f"the connection closed: {self._describe()}")
            for event in self._h2.receive_data(data):
                self._handle(event)

    def finish(self, responses: list[Response]) -> list[Response]:
        self.run_until(lambda: all(response.is_complete for response in responses))
        return responses

    def close(self) -> None:
        self.channel.close()

    def _send(self) -> None:
        while self._queued and len(self._responses) < self._h2.remote_settings.max_concurrent_streams:
            self._open_stream(*self._queued.popleft())
        while self._send_one_frame_per_body():
            pass
        self.channel.send(self._h2.data_to_send())
        if self._options.half_close and self._responses and not self._queued and not self._unsent_bodies:
            self._is_half_closed = True
            self.channel.half_close()

    def _open_stream(self, request: Request, response: Response) -> None:
        headers = {
            ":method": request.method, ":scheme": "https" if self._endpoint.ca_file else "http",
            ":authority": self._endpoint.host_header, ":path": request.path, **request.headers}
        if request.body and request.declares_length:
            headers["content-length"] = str(len(request.body))
        stream_id = self._h2.get_next_available_stream_id()
        self._h2.send_headers(stream_id, list(headers.items()), end_stream=not request.body)
        self._responses[stream_id] = response
        if request.body:
            self._unsent_bodies[stream_id] = memoryview(request.body)

    def _send_one_frame_per_body(self) -> bool:
        """Visits the streams in random order, so the oldest has no priority. Returns whether any frame was sent."""
        has_sent = False
        for stream_id in self._rng.sample(list(self._unsent_bodies), len(self._unsent_bodies)):
            body = self._unsent_bodies[stream_id]
            size = fragment_size(self._rng, 16 << 10) if self._rng.random() < 0.3 else 16 << 10
            size = min(size, len(body), self._h2.local_flow_control_window(stream_id))
            if size <= 0:
                continue
            self._h2.send_data(stream_id, bytes(body[:size]), end_stream=size == len(body))
            self._unsent_bodies[stream_id] = body[size:]
            if size == len(body):
                del self._unsent_bodies[stream_id]
            has_sent = True
        return has_sent

    def _grant_credit(self, grants: Callable[[int], bool]) -> None:
        for stream_id, count in list(self._credit_owed.items()):
            window = self._options.stream_window_bytes if stream_id else self._options.connection_window_bytes
            if count >= window // 2 and grants(stream_id):
                self._h2.increment_flow_control_window(self._credit_owed.pop(stream_id), stream_id or None)

    def _handle(self, event: Any) -> None:
        if isinstance(event, h2.events.RemoteSettingsChanged):
            self._has_settings = True
        elif isinstance(event, h2.events.ResponseReceived):
            response = self._responses[event.stream_id]
            response.headers = dict(event.headers)
            response.status = int(response.headers.pop(":status"))
        elif isinstance(event, h2.events.DataReceived):
            self._responses[event.stream_id].body += event.data
            self._credit_owed.update(dict.fromkeys((0, event.stream_id), event.flow_controlled_length))
        elif isinstance(event, h2.events.StreamEnded):
            response = self._responses.pop(event.stream_id)
            self._credit_owed.pop(event.stream_id, None)
            self._unsent_bodies.pop(event.stream_id, None)
            response.is_complete = True
            if response.status >= 400:
                # A rejected write can be the reason why a live read on another stream never ends.
                print(f"stream {event.stream_id} failed: {response}")
            self.on_complete(response)
        elif isinstance(event, h2.events.StreamReset) and event.stream_id in self._responses:
            raise IncompleteResponseError(f"stream {event.stream_id} was reset with {event.error_code!r}")

    def _describe(self) -> str:
        received = {stream_id: (one.status, len(one.body)) for stream_id, one in self._responses.items()}
        return (f"status and bytes received of the open streams: {received}; {len(self._queued)} requests are queued; "
                f"{sum(map(len, self._unsent_bodies.values()))} body bytes are unsent; "
                f"the connection's send window is {self._h2.outbound_flow_control_window}")


class Http2Client:
    """Sends all requests of an exchange concurrently. Uses a single connection unless it half-closes."""

    is_ordered = False

    def __init__(self, options: Http2Options, endpoint: Endpoint, rng: random.Random, pace: Pace) -> None:
        self._options, self._endpoint, self._rng, self._pace = options, endpoint, rng, pace
        self._connection: Http2Connection | None = None

    def exchange(self, requests: list[Request]) -> list[Response]:
        connection = self._connection or Http2Connection(self._options, self._endpoint, self._rng, self._pace)
        self._connection = connection
        connection.channel.begin_exchange()
        responses = connection.finish([connection.submit(request) for request in requests])
        if self._options.half_close:
            self.close()
        return responses

    def close(self) -> None:
        if self._connection:
            self._connection.close()
            self._connection = None
