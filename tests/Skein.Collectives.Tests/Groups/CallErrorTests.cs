using Skein.TestKit;

namespace Skein.Collectives.Tests.Groups;

/// <summary>
/// Ranks that call something else than the others, throw, leave or do nothing: an error on every rank that says who and what, never a hang.
/// </summary>
[Trait("Tier", "Full")]
public sealed class CallErrorTests
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(60);

    // Long enough for the ranks to meet on a busy machine.
    private static readonly TimeSpan Short = TimeSpan.FromSeconds(6);

    [Theory]
    [InlineData(TransportKind.SharedMemory, "all-reduce", "broadcast", "AllReduce", "Broadcast")]
    [InlineData(TransportKind.Tcp, "all-reduce", "broadcast", "AllReduce", "Broadcast")]
    [InlineData(TransportKind.SharedMemory, "all-reduce", "barrier", "AllReduce", "Barrier")]
    [InlineData(TransportKind.Tcp, "barrier", "all-reduce", "AllReduce", "Barrier")]
    [InlineData(TransportKind.SharedMemory, "all-reduce", "all-reduce-longer", "1,000", "1,001")]
    [InlineData(TransportKind.Tcp, "all-reduce", "all-reduce-longer", "1,000", "1,001")]
    [InlineData(TransportKind.SharedMemory, "all-reduce", "all-reduce-max", "sum", "max")]
    [InlineData(TransportKind.Tcp, "all-reduce", "all-reduce-max", "sum", "max")]
    [InlineData(TransportKind.SharedMemory, "all-reduce", "all-reduce-double", "float32", "float64")]
    [InlineData(TransportKind.Tcp, "all-reduce", "all-reduce-double", "float32", "float64")]
    [InlineData(TransportKind.SharedMemory, "broadcast", "broadcast-from-1", "root 0", "root 1")]
    [InlineData(TransportKind.Tcp, "broadcast", "broadcast-from-1", "Broadcast #", "root ")]
    public void Different_calls_are_named_on_every_rank(
        TransportKind transport, string call, string otherCall, string named, string alsoNamed)
    {
        Assert.All(Play(3, transport, Ranks.JobTimeout, inSubgroup: false, call, otherCall), error =>
        {
            string message = Assert.IsType<CollectiveMismatchException>(error).Message;
            Assert.Contains(named, message, StringComparison.Ordinal);
            Assert.Contains(alsoNamed, message, StringComparison.Ordinal);
            Assert.Contains("rank 1", message, StringComparison.Ordinal);
        });
    }

    [Theory]
    [InlineData(TransportKind.SharedMemory, "throw")]
    [InlineData(TransportKind.Tcp, "throw")]
    [InlineData(TransportKind.SharedMemory, "leave")]
    [InlineData(TransportKind.Tcp, "leave")]
    public void A_rank_that_throws_or_leaves_ends_the_others(TransportKind transport, string action)
    {
        Exception?[] errors = Play(3, transport, Ranks.JobTimeout, inSubgroup: false, "all-reduce", action);
        foreach (int rank in new[] { 0, 2 })
        {
            string message = Assert.IsType<PeerLostException>(errors[rank]).Message;
            Assert.Contains("rank 1 left", message, StringComparison.Ordinal);
            if (action != "throw") continue;
            Assert.Contains(", after an error: InvalidOperationException: this rank's own trouble", message, StringComparison.Ordinal);
            Assert.DoesNotContain("what else", message, StringComparison.Ordinal);
        }
    }

    [Fact]
    public void The_reason_of_a_rank_that_leaves_is_short_and_has_no_secret_and_no_control_characters()
    {
        string secret = "";
        Exception?[] errors = Ranks.Outcomes(
            2, TransportKind.Tcp,
            group =>
            {
                group.Barrier();
                if (group.Rank == 0) group.Barrier();
                var error = new InvalidOperationException($"{secret} \t\u001b[31m{new string('x', 5000)}");
                group.ExplainLeaving(error);
                throw error;
            },
            options =>
            {
                secret = options.Secret!.ToHex();
                return options;
            });
        string message = Assert.IsType<PeerLostException>(errors[0]).Message;
        string reason = message[message.IndexOf("InvalidOperationException", StringComparison.Ordinal)..];
        Assert.StartsWith("InvalidOperationException: (the job's secret)   [31mxxx", reason, StringComparison.Ordinal);
        Assert.EndsWith("xxx…", reason, StringComparison.Ordinal);
        Assert.Equal(300, reason.Length);
    }

    [Theory]
    [InlineData(TransportKind.SharedMemory, typeof(CollectiveMismatchException), "all-reduce", "broadcast")]
    [InlineData(TransportKind.Tcp, typeof(CollectiveMismatchException), "all-reduce", "broadcast")]
    [InlineData(TransportKind.Tcp, typeof(CollectiveMismatchException), "message", "message")]
    [InlineData(TransportKind.SharedMemory, typeof(PeerLostException), "all-reduce", "leave")]
    [InlineData(TransportKind.Tcp, typeof(PeerLostException), "all-reduce", "leave")]
    [InlineData(TransportKind.SharedMemory, typeof(CollectiveTimeoutException), "all-reduce", "idle", Traits = ["Duration", "Long"])]
    [InlineData(TransportKind.Tcp, typeof(CollectiveTimeoutException), "all-reduce", "idle")]
    public void An_error_in_a_subgroup_names_it_and_its_ranks(TransportKind transport, Type error, string call, string otherCall)
    {
        Exception? one = Play(4, transport, otherCall == "idle" ? Short : Patience, inSubgroup: true, call, otherCall)[1];
        Assert.IsType(error, one);
        Assert.Contains("group world.0:1 (ranks 1, 3)", one.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(TransportKind.SharedMemory)]
    [InlineData(TransportKind.Tcp)]
    public void A_timeout_names_who_waited_for_whom_in_what(TransportKind transport)
    {
        Exception?[] errors = Play(3, transport, Short, inSubgroup: false, "all-reduce", "idle");
        foreach (int rank in new[] { 0, 2 })
        {
            string message = Assert.IsType<CollectiveTimeoutException>(errors[rank]).Message;
            Assert.Contains("waited 6 s for rank 1", message, StringComparison.Ordinal);
            Assert.DoesNotContain("does not answer", message, StringComparison.Ordinal);
            Assert.Contains("AllReduce #", message, StringComparison.Ordinal);
        }
    }

    [Theory]
    [InlineData(TransportKind.SharedMemory)]
    [InlineData(TransportKind.Tcp, Traits = ["Duration", "Long"])]
    public void A_message_that_never_comes_is_a_timeout(TransportKind transport)
    {
        Exception? waited = Play(2, transport, Short, inSubgroup: false, "receive", "idle")[0];
        Assert.Contains("rank 1", Assert.IsType<CollectiveTimeoutException>(waited).Message, StringComparison.Ordinal);
    }

    /// <summary>
    /// Rank r does the r-th action, or the first; in a subgroup those are the odd ranks, and the even ones stay where they are. Whoever has
    /// nothing to do leaves when the others have ended.
    /// </summary>
    private static Exception?[] Play(
        int worldSize, TransportKind transport, TimeSpan timeout, bool inSubgroup, params string[] actions)
    {
        string?[] parts = [.. Enumerable.Range(0, worldSize).Select(rank =>
            !inSubgroup ? actions[rank < actions.Length ? rank : 0] : rank % 2 == 1 ? actions[rank / 2] : null)];
        using var busy = new CountdownEvent(parts.Count(static part => part is not (null or "idle")));
        return Ranks.Outcomes(
            worldSize, transport,
            world =>
            {
                ProcessGroup group = inSubgroup ? world.SplitAsync(world.Rank % 2, world.Rank).Result! : world;
                string? part = parts[world.Rank];
                // Nobody is to be late for reasons of its own.
                for (int i = 0; i < 2 && part is not null; i++) group.Barrier();
                if (part is null or "idle")
                {
                    Assert.True(busy.Wait(Patience));
                    return;
                }

                try
                {
                    Act(group, part);
                }
                catch (InvalidOperationException error) when (part == "throw")
                {
                    world.ExplainLeaving(error);
                    throw;
                }
                finally
                {
                    busy.Signal();
                }
            },
            options => options with { Timeout = timeout });
    }

    private static void Act(ProcessGroup group, string action)
    {
        switch (action)
        {
            case "all-reduce":
                group.AllReduce(new float[1000].AsSpan());
                break;
            case "all-reduce-max":
                group.AllReduce(new float[1000].AsSpan(), ReduceOperation.Max);
                break;
            case "all-reduce-longer":
                group.AllReduce(new float[1001].AsSpan());
                break;
            case "all-reduce-double":
                group.AllReduce(new double[1000].AsSpan());
                break;
            case "broadcast":
                group.Broadcast(new float[1000].AsSpan());
                break;
            case "broadcast-from-1":
                group.Broadcast(new float[1000].AsSpan(), 1);
                break;
            case "barrier":
                group.Barrier();
                break;
            case "message" when group.Rank == 0:
            case "receive":
                group.Recv(new float[10].AsSpan(), source: 1);
                break;
            case "message":
                group.Send<float>(new float[20], 0);
                break;
            case "throw":
                throw new InvalidOperationException("this rank's own trouble\nand what else there is to say");
            case "leave":
                return;
            default:
                throw new ArgumentException($"no action '{action}'");
        }

        // A rank that only sends, like the root of a broadcast, notices nothing before its next call.
        group.Barrier();
    }
}
