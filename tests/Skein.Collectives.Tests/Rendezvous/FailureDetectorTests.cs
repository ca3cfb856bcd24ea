using System.Net;
using System.Threading.Channels;
using Microsoft.Extensions.Time.Testing;
using Skein.Collectives.Connections;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Rendezvous;

[Collection(nameof(RunsAlone))]
public sealed class FailureDetectorTests : IAsyncLifetime
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(20);
    private readonly JobSecret secret = JobSecret.Generate();
    private readonly FakeTimeProvider clock = new();
    private readonly List<FailureDetector> lifelines = [];
    private AuthenticatedListener listener = null!;

    public ValueTask InitializeAsync()
    {
        listener = AuthenticatedListener.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        return ValueTask.CompletedTask;
    }

    public async ValueTask DisposeAsync()
    {
        foreach (FailureDetector lifeline in lifelines) await lifeline.DisposeAsync();
        await listener.DisposeAsync();
    }

    [Fact]
    public async Task When_rank_0_ends_the_others_lose_it()
    {
        FailureDetector[] ranks = await StartAsync(3);
        await ranks[0].DisposeAsync();
        foreach (FailureDetector rank in ranks[1..])
        {
            await UntilAsync(rank, () => rank.StateOf(0) == PeerState.Lost);
            Assert.Equal((FailureKind.PeerLost, 0), (rank.Failure!.Kind, rank.Failure.Rank));
            Assert.StartsWith("rank 0 was lost", rank.Failure.Message);
        }
    }

    [Fact]
    public async Task The_cause_is_announced_before_the_rank_counts_as_lost()
    {
        var announced = Channel.CreateUnbounded<FailureDetectorMessage>();
        await using var hub = new FailureDetectorHub(2, message => announced.Writer.TryWrite(message), clock);
        listener.Serve(ConnectionPurpose.Lifeline, hub.ServeAsync);
        await (await ConnectAsync(1, 2)).DisposeAsync();

        Assert.Equal(1, Assert.IsType<FailureDetectorMessage.Failed>(await NextAsync()).Failure.Rank);
        Assert.Equal(new FailureDetectorMessage.StateChanged(1, PeerState.Lost), await NextAsync());

        Task<FailureDetectorMessage> NextAsync() => announced.Reader.ReadAsync().AsTask().WaitAsync(Patience);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    public async Task A_reported_failure_reaches_every_rank_and_the_first_one_stays(int reporter)
    {
        FailureDetector[] ranks = await StartAsync(3);
        ranks[reporter].ReportFailure(FailureKind.Aborted, "loss is NaN");
        Assert.NotNull(ranks[reporter].Failure);
        foreach (FailureDetector rank in ranks)
        {
            await UntilAsync(rank, () => rank.Failure is not null);
            rank.ReportFailure(FailureKind.Timeout, "a consequence");
            Assert.Equal(new JobFailure(FailureKind.Aborted, reporter, "loss is NaN"), rank.Failure);
            Assert.Equal($"rank {reporter} gave up: loss is NaN", Assert.IsType<JobAbortedException>(rank.Failure!.ToException()).Message);
        }
    }

    [Fact]
    public async Task A_failure_reported_just_before_the_end_of_its_rank_arrives()
    {
        FailureDetector[] ranks = await StartAsync(3);
        ranks[1].ReportFailure(FailureKind.Mismatch, "the cause");
        await ranks[1].DisposeAsync();
        foreach (FailureDetector rank in ranks)
        {
            await UntilAsync(rank, () => rank.Failure is not null);
            Assert.Equal(new JobFailure(FailureKind.Mismatch, 1, "the cause"), rank.Failure);
        }
    }

    [Fact]
    public async Task A_failure_before_a_rank_connects_reaches_it()
    {
        FailureDetector[] ranks = await StartAsync(3, except: 2);
        ranks[0].ReportFailure(FailureKind.Aborted, "early");
        FailureDetector late = await ConnectAsync(2, 3);
        await UntilAsync(late, () => late.Failure is not null);
        Assert.Equal("early", late.Failure!.Message);
    }

    [Fact]
    public async Task Different_calls_with_the_same_number_are_a_mismatch_that_names_both()
    {
        FailureDetector[] ranks = await StartAsync(3);
        ranks[0].ReportWaiting(new WaitReport(0, 7, 12, new byte[] { 1 }, "AllReduce(Single, 100, Sum)"));
        ranks[1].ReportWaiting(new WaitReport(1, 7, 12, new byte[] { 2 }, "Broadcast(Single, 100, root 0)"));
        foreach (FailureDetector rank in ranks)
        {
            await UntilAsync(rank, () => rank.Failure is not null);
            Assert.Equal(FailureKind.Mismatch, rank.Failure!.Kind);
            Assert.Contains("rank 0 called AllReduce(Single, 100, Sum)", rank.Failure.Message);
            Assert.Contains("rank 1 called Broadcast(Single, 100, root 0)", rank.Failure.Message);
            Assert.IsType<CollectiveMismatchException>(rank.Failure.ToException());
        }
    }

    [Fact]
    public async Task Equal_calls_and_calls_of_other_groups_or_numbers_are_no_mismatch()
    {
        FailureDetector[] ranks = await StartAsync(3);
        byte[] signature = [1];
        ranks[0].ReportWaiting(new WaitReport(0, 1, 5, signature, "a"));
        ranks[1].ReportWaiting(new WaitReport(1, 1, 5, signature, "a"));
        ranks[1].ReportWaiting(new WaitReport(1, 2, 5, new byte[] { 2 }, "other group"));
        ranks[2].ReportWaiting(new WaitReport(2, 1, 6, new byte[] { 3 }, "other number"));
        await Task.WhenAll(ranks.Select(rank => rank.LeaveAsync(Patience)));
        Assert.All(ranks, rank => Assert.Null(rank.Failure));
        Assert.Equal(["a", "other group", "other number"], ranks[0].LastReports.Select(report => report.Last!.Value.Description));
        Assert.Empty(ranks[1].LastReports);
    }

    [Fact]
    public async Task Goodbye_is_no_failure_and_rank_0_waits_for_the_last()
    {
        FailureDetector[] ranks = await StartAsync(3);
        Task first = ranks[0].LeaveAsync(Patience);
        await UntilAsync(ranks[1], () => ranks[1].StateOf(0) == PeerState.Left);
        await ranks[2].LeaveAsync(Patience);
        await ranks[2].DisposeAsync();
        await UntilAsync(ranks[1], () => ranks[1].StateOf(2) == PeerState.Left);
        Assert.False(first.IsCompleted);
        await ranks[1].LeaveAsync(Patience);
        await first;
        await ranks[0].DisposeAsync();
        await ranks[1].DisposeAsync();
        Assert.All(ranks, rank => Assert.Null(rank.Failure));
    }

    [Fact]
    public async Task Rank_0_does_not_wait_for_the_goodbye_of_the_lost()
    {
        FailureDetector[] ranks = await StartAsync(3);
        Task first = ranks[0].LeaveAsync(Patience);
        await ranks[1].DisposeAsync();
        await ranks[2].LeaveAsync(Patience);
        await first;
        Assert.Equal(1, ranks[0].Failure!.Rank);
        Assert.Equal(PeerState.Left, ranks[0].StateOf(2));
    }

    [Fact]
    public async Task A_missing_goodbye_is_named_after_the_timeout()
    {
        FailureDetector[] ranks = await StartAsync(3);
        await ranks[1].LeaveAsync(Patience);
        var error = await Assert.ThrowsAsync<CollectiveTimeoutException>(() => ranks[0].LeaveAsync(TimeSpan.FromMilliseconds(200)));
        Assert.Contains("0.2 s", error.Message);
        Assert.EndsWith("of rank 2", error.Message);
    }

    [Fact]
    public async Task A_job_of_one_needs_nobody()
    {
        FailureDetector[] ranks = await StartAsync(1);
        await ranks[0].LeaveAsync(Patience);
        Assert.Null(ranks[0].Failure);
    }

    [Theory]
    [InlineData(1, 3, "already connected")]
    [InlineData(0, 3, "cannot join")]
    [InlineData(3, 3, "cannot join")]
    [InlineData(-1, 3, "cannot join")]
    [InlineData(2, 4, "WORLD_SIZE=4")]
    public async Task A_rank_that_has_no_place_is_told_why(int rank, int worldSize, string reason)
    {
        await StartAsync(3, except: 2);
        var error = await Assert.ThrowsAsync<RendezvousException>(() => ConnectAsync(rank, worldSize));
        Assert.Contains($"rank {rank} ", error.Message);
        Assert.Contains(reason, error.Message);
        await ConnectAsync(2, 3);
    }

    [Fact]
    public async Task A_rank_may_connect_before_rank_0_hosts()
    {
        Task<FailureDetector> early = ConnectAsync(1, 2);
        FailureDetector host = FailureDetector.Host(listener, 2, clock);
        lifelines.Add(host);
        FailureDetector rank = await early;
        await Task.WhenAll(host.LeaveAsync(Patience), rank.LeaveAsync(Patience));
        Assert.Null(rank.Failure);
    }

    [Fact]
    public async Task A_connection_dropped_after_its_handshake_is_made_again()
    {
        await using var hub = new FailureDetectorHub(2, _ => { }, clock);
        using Impostor overloaded =
            Impostor.StartOverloaded(secret, dropped: 2, (socket, hello) => hub.ServeAsync(new PeerStream(socket), hello));
        await using FailureDetector rank = await FailureDetector.ConnectAsync("127.0.0.1", overloaded.Port, 1, 2, secret, Patience);
        await rank.LeaveAsync(Patience);
        Assert.Null(rank.Failure);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_rank_that_is_never_admitted_says_what_it_waited_for()
    {
        using Impostor overloaded = Impostor.StartOverloaded(secret, dropped: int.MaxValue, (_, _) => Task.CompletedTask);
        var error = await Assert.ThrowsAsync<RendezvousException>(
            () => FailureDetector.ConnectAsync("127.0.0.1", overloaded.Port, 1, 2, secret, TimeSpan.FromSeconds(2)));
        Assert.StartsWith(
            $"rank 1 waited for rank 0 to admit it to the job: could not reach 127.0.0.1:{overloaded.Port} within 2 s", error.Message);
        Assert.Contains("closed the connection after the handshake", error.Message);
    }

    [Fact]
    public async Task A_rank_that_talks_nonsense_is_lost()
    {
        FailureDetector[] ranks = await StartAsync(2, except: 1);
        using PeerStream stream = await AuthenticatedConnection.ConnectStreamAsync(
            "127.0.0.1", listener.Endpoint.Port, secret, ConnectionPurpose.Lifeline, FailureDetectorHub.Hello(1, 2), Patience);
        await stream.WriteAsync(new byte[] { 0xFF, 0xFF, 0xFF, 0x7F });
        await UntilAsync(ranks[0], () => ranks[0].Failure is not null);
        Assert.Contains("rank 1 was lost: it sent a malformed message", ranks[0].Failure!.Message);
    }

    [Fact]
    public async Task A_rank_that_answers_late_is_not_called_frozen()
    {
        FailureDetector[] ranks = await StartAsync(2, except: 1);
        await using FrameConnection slow = await ConnectByHandAsync();
        Task<JobFailure> verdict = Task.Run(() => ranks[0].ReportTimeout("waited"));
        Assert.IsType<FailureDetectorMessage.Ping>(FailureDetectorMessage.Decode((await slow.ReceiveAsync())!, 2));
        clock.Advance(TimeSpan.FromSeconds(4.9));
        await slow.SendAsync(new FailureDetectorMessage.Pong().Encode());
        Assert.Equal(new JobFailure(FailureKind.Timeout, 0, "waited"), await verdict);
    }

    [Fact]
    public async Task A_rank_that_does_not_answer_for_five_seconds_is_called_frozen()
    {
        FailureDetector[] ranks = await StartAsync(2, except: 1);
        await using FrameConnection frozen = await ConnectByHandAsync();
        Task<JobFailure> verdict = Task.Run(() => ranks[0].ReportTimeout("waited"));
        Assert.IsType<FailureDetectorMessage.Ping>(FailureDetectorMessage.Decode((await frozen.ReceiveAsync())!, 2));
        clock.Advance(TimeSpan.FromSeconds(5));
        MessageAssert.Names("waited…rank 1…frozen", (await verdict).Message);
    }

    [Fact]
    public async Task A_rank_that_has_answered_and_waited_in_vain_as_well_is_not_called_frozen()
    {
        FailureDetector[] ranks = await StartAsync(2, except: 1);
        await using FrameConnection other = await ConnectByHandAsync();
        Task<JobFailure> verdict = Task.Run(() => ranks[0].ReportTimeout("waited"));
        Assert.IsType<FailureDetectorMessage.Ping>(FailureDetectorMessage.Decode((await other.ReceiveAsync())!, 2));
        Task answered = other.SendAsync(new FailureDetectorMessage.Pong().Encode());
        await other.SendAsync(new FailureDetectorMessage.Failed(new JobFailure(FailureKind.Timeout, 1, "waited too")).Encode());
        await answered;
        Assert.Equal(new JobFailure(FailureKind.Timeout, 0, "waited"), await verdict);
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task A_roll_call_drops_only_a_rank_that_has_not_answered(bool answers)
    {
        FailureDetector[] ranks = await StartAsync(2, except: 1);
        await using FrameConnection other = await ConnectByHandAsync();
        Action dropSilentRanks = ranks[0].PingPeers();
        Assert.IsType<FailureDetectorMessage.Ping>(FailureDetectorMessage.Decode((await other.ReceiveAsync())!, 2));
        if (answers) await other.SendAsync(new FailureDetectorMessage.Pong().Encode());
        // The hub's own answer shows that it has read everything before.
        await other.SendAsync(new FailureDetectorMessage.Ping().Encode());
        Assert.IsType<FailureDetectorMessage.Pong>(FailureDetectorMessage.Decode((await other.ReceiveAsync())!, 2));

        dropSilentRanks();

        Assert.Equal(answers ? PeerState.Alive : PeerState.Lost, ranks[0].StateOf(1));
        Assert.Equal(answers ? null : FailureKind.PeerLost, ranks[0].Failure?.Kind);
    }

    [Fact]
    public async Task A_roll_call_keeps_a_hub_that_answers()
    {
        FailureDetector[] ranks = await StartAsync(2);
        Action dropSilentRanks = ranks[1].PingPeers();
        // The hub echoes this after its answer.
        ranks[1].ReportLeaving("echo", hasDiverged: false);
        await UntilAsync(ranks[1], () => ranks[1].ReasonOf(1) == "echo");

        dropSilentRanks();

        Assert.Null(ranks[1].Failure);
    }

    private async Task<FrameConnection> ConnectByHandAsync()
    {
        var connection = new FrameConnection(
            await AuthenticatedConnection.ConnectStreamAsync(
                "127.0.0.1", listener.Endpoint.Port, secret, ConnectionPurpose.Lifeline, FailureDetectorHub.Hello(1, 2), Patience),
            FailureDetectorMessage.MaximumLength);
        Assert.IsType<FailureDetectorMessage.Welcome>(FailureDetectorMessage.Decode((await connection.ReceiveAsync())!, 2));
        return connection;
    }

    private async Task<FailureDetector[]> StartAsync(int worldSize, int except = -1)
    {
        lifelines.Add(FailureDetector.Host(listener, worldSize, clock));
        for (int rank = 1; rank < worldSize; rank++)
        {
            if (rank != except) await ConnectAsync(rank, worldSize);
        }

        return [.. lifelines];
    }

    private async Task<FailureDetector> ConnectAsync(int rank, int worldSize)
    {
        FailureDetector lifeline =
            await FailureDetector.ConnectAsync("127.0.0.1", listener.Endpoint.Port, rank, worldSize, secret, Patience);
        lifelines.Add(lifeline);
        return lifeline;
    }

    private static async Task UntilAsync(FailureDetector lifeline, Func<bool> condition)
    {
        var met = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        void Check()
        {
            if (condition()) met.TrySetResult();
        }

        lifeline.Changed += Check;
        Check();
        await met.Task.WaitAsync(Patience);
        lifeline.Changed -= Check;
    }
}
