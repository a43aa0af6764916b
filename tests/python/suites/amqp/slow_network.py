"""A TCP proxy with the delay and the bandwidth of a network between two regions. It needs no privileges, unlike netem."""

import asyncio
import contextlib
import threading

CHUNK_BYTES = 64 * 1024
# Limits the memory for a receiver that does not read. It is far more than one connection needs to fill the network.
CHUNKS_IN_FLIGHT_MAX = 256
# A sender may be this far ahead of the network, so that a late timer wastes no bandwidth.
BUFFER_S = 0.01


class Direction:
    """One direction of the network. All connections share its bandwidth."""

    def __init__(self, delay_s, bytes_per_second):
        self.delay_s = delay_s
        self.bytes_per_second = bytes_per_second
        self.carried_bytes = 0
        self._free_at = 0

    async def carry(self, reader, writer):
        """Copies one connection's data until the sender closes it."""
        in_flight = asyncio.Queue(CHUNKS_IN_FLIGHT_MAX)
        sending = asyncio.create_task(self._send(reader, in_flight))
        try:
            await self._deliver(in_flight, writer)
        finally:
            sending.cancel()
            writer.close()

    async def _send(self, reader, in_flight):
        now = asyncio.get_running_loop().time

        with contextlib.suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                self._free_at = max(self._free_at, now()) + len(chunk) / self.bytes_per_second
                sent_at = self._free_at
                await in_flight.put((sent_at + self.delay_s, chunk))
                await asyncio.sleep(sent_at - BUFFER_S - now())

        await in_flight.put(None)

    async def _deliver(self, in_flight, writer):
        now = asyncio.get_running_loop().time

        with contextlib.suppress(OSError):
            while item := await in_flight.get():
                arrives_at, chunk = item
                await asyncio.sleep(arrives_at - now())
                writer.write(chunk)
                await writer.drain()
                self.carried_bytes += len(chunk)


class SlowNetwork:
    """Forwards the connections to its `address` to `target`, until this process exits."""

    def __init__(self, target, round_trip_s, bytes_per_second):
        self.to_target = Direction(round_trip_s / 2, bytes_per_second)
        self._from_target = Direction(round_trip_s / 2, bytes_per_second)
        self._target = target
        self._round_trip_s = round_trip_s

        loop = asyncio.new_event_loop()
        server = loop.run_until_complete(asyncio.start_server(self._forward, "127.0.0.1"))
        self.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        threading.Thread(target=loop.run_forever, daemon=True).start()

    async def _forward(self, reader, writer):
        # The handshake of TCP.
        await asyncio.sleep(self._round_trip_s)
        try:
            target_reader, target_writer = await asyncio.open_connection(*self._target.split(":"))
        except OSError:
            writer.close()
            return

        await asyncio.gather(self.to_target.carry(reader, target_writer), self._from_target.carry(target_reader, writer))
