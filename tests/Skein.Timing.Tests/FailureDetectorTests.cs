using System.Diagnostics;
using System.Net;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;

namespace Skein.Timing.Tests;

/// <summary>How soon a lifeline tells of a death.</summary>
public sealed class FailureDetectorTests
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(20);

    [Fact]
    public async Task A_killed_process_is_lost_on_every_rank_within_a_second()
    {
        const int WorldSize = 4, Victim = 2;
        var secret = JobSecret.Generate();
        await using AuthenticatedListener listener = AuthenticatedListener.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        int port = listener.Endpoint.Port;
        await using FailureDetector first = FailureDetector.Host(listener, WorldSize, TimeProvider.System);
        await using FailureDetector second = await FailureDetector.ConnectAsync("127.0.0.1", port, 1, WorldSize, secret, Patience);
        await using FailureDetector last = await FailureDetector.ConnectAsync("127.0.0.1", port, 3, WorldSize, secret, Patience);
        FailureDetector[] ranks = [first, second, last];
        using Process child = FailureDetectorChild.Start(port, Victim, WorldSize, secret);
        Assert.Equal("connected", await child.StandardOutput.ReadLineAsync().WaitAsync(Patience));
        Assert.All(ranks, static rank => Assert.Equal(PeerState.Alive, rank.StateOf(Victim)));

        long killed = Stopwatch.GetTimestamp();
        child.Kill();
        foreach (FailureDetector rank in ranks)
        {
            await LossAsync(rank, Victim);
            Assert.InRange(Stopwatch.GetElapsedTime(killed), TimeSpan.Zero, TimeSpan.FromSeconds(1));
            Assert.Equal(
                new JobFailure(FailureKind.PeerLost, Victim, "rank 2 was lost: its connection closed (the process died or was killed)"),
                rank.Failure);
            Assert.IsType<PeerLostException>(rank.Failure!.ToException());
        }
    }

    private static async Task LossAsync(FailureDetector lifeline, int peer)
    {
        var met = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        void Check()
        {
            if (lifeline.StateOf(peer) == PeerState.Lost) met.TrySetResult();
        }

        lifeline.Changed += Check;
        Check();
        await met.Task.WaitAsync(Patience);
        lifeline.Changed -= Check;
    }
}
