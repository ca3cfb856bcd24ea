using Skein.Collectives.Connections;
using Skein.Collectives.Transports;
using Skein.Collectives.Transports.Emulated;

namespace Skein.Timing.Tests;

public sealed class EmulatedPumpTests
{
    [Fact]
    public void A_message_for_a_peer_that_the_pump_has_just_passed_is_not_overslept()
    {
        using var queued = new ManualResetEventSlim();
        using var delivered = new ManualResetEventSlim();
        var inner = new ObservedTransport();
        using var transport = new EmulatedTransport(inner, new EmulatedLink(new(double.PositiveInfinity, TimeSpan.Zero)));
        inner.Sending = peer =>
        {
            if (peer == 2) transport.TrySend(1, [], [1]);
            (peer == 2 ? queued : delivered).Set();
        };

        transport.TrySend(2, [], [1]);

        Assert.True(queued.Wait(TimeSpan.FromMinutes(1), TestContext.Current.CancellationToken));
        // The pump's longest sleep is a second.
        Assert.True(delivered.Wait(TimeSpan.FromSeconds(0.9), TestContext.Current.CancellationToken));
    }

    private sealed class ObservedTransport() : Transport(rank: 0, worldSize: 3)
    {
        public Action<int>? Sending { get; set; }

        public override string Name => "observed";

        public override int TrySend(int peer, ReadOnlySpan<byte> header, ReadOnlySpan<byte> payload)
        {
            Sending?.Invoke(peer);
            return header.Length + payload.Length;
        }

        public override int TryReceive(int peer, Span<byte> header, Span<byte> payload) => 0;

        public override void Wait(ReadOnlySpan<int> sendPeers, ReadOnlySpan<int> receivePeers, int milliseconds) { }

        public override void Dispose() { }
    }
}
