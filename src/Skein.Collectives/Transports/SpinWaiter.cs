using Skein.Collectives.Membership;
using Skein.Collectives.Recording;
using Skein.Collectives.Transports.SharedMemory;
using Skein.Core.Notices;

namespace Skein.Collectives.Transports;

/// <summary>
/// Waits inside a call. A rank spins briefly (a peer that runs on a core of its own answers within microseconds, and one that shares this
/// rank's gets it), yields, and then blocks in slices, in which it looks out for failures. A wait without progress ends with the job's
/// timeout. One instance serves one thread at a time.
/// </summary>
/// <remarks>
/// Over shared memory, a rank spins for up to 2 ms (5 µs on the background thread, whose core is needed for computation), and then sleeps
/// on a futex. It yields at once if ranks outnumber cores, and moves to another core if it shares one with its peer.
/// </remarks>
/// <param name="communicator">The job.</param>
/// <param name="group">The group's number on the wire.</param>
/// <param name="groupName">The group's name, for errors.</param>
/// <param name="members">The group's ranks in the job.</param>
/// <param name="transport">What they exchange bytes over.</param>
internal sealed class SpinWaiter(Communicator communicator, uint group, string groupName, int[] members, Transport transport) : Waiting
{
    /// <summary>The length of one slice of blocking, so how late a failure elsewhere can be noticed.</summary>
    private const int SliceMilliseconds = 20;

    private static readonly long DesyncTicks = Stopwatch.Frequency;

    // A peer that has not answered by then may wait for a thread that wants this core. Where there is none, a yield returns at once.
    private static readonly long GreedyTicks = Stopwatch.Frequency / 20_000;

    // Shorter ones would be most of a trace, and nothing to see.
    private static readonly long ShortestTraced = Stopwatch.Frequency / 200_000;

    // Not more often, since the system has its reasons too when other programs run.
    private static readonly long LeavingTicks = Stopwatch.Frequency / 100;

    // The last bytes of a rank that has left may be behind a connection that this process has not accepted yet. In memory they lie before
    // it says goodbye.
    private readonly long leaverGraceTicks = transport is SharedMemoryTransport ? 0 : 2 * Stopwatch.Frequency;
    private readonly string[] waits = [.. members.Select(static member => $"wait for rank {member}")];
    private int awaited = -1;
    private long started;
    private long leftSince;
    private long leftCore;
    private int yields;
    private bool reported;

    /// <summary>The call that is going on, for the comparison between ranks; null outside collectives.</summary>
    public CallSignature? Call { get; set; }

    /// <summary>The activity that is being waited in, for messages, where that is no collective.</summary>
    public string Activity { get; set; } = "";

    /// <summary>The time to spin before yielding and blocking; 0 where ranks share cores.</summary>
    public long SpinTicks { get; set; }

    /// <summary>The number of times to give the core away before blocking.</summary>
    public int Yields { get; set; }

    /// <summary>The group's name in errors, with its ranks in the job where these are not all of them.</summary>
    public string Group =>
        IsWorld ? "the group" : $"group {groupName} (ranks {RankList.Abridge(members.Select(static rank => $"{rank}"))})";

    private bool IsWorld => groupName == ProcessGroup.WorldName;

    /// <inheritdoc/>
    public override string InGroup(string call) => IsWorld ? call : $"{call} of {Group}";

    /// <inheritdoc/>
    public override void Progressed()
    {
        if (started != 0 && TraceLog.OfThisProcess is { IsOn: true } trace) Trace(trace);
        started = 0;
        leftSince = 0;
        yields = 0;
        reported = false;
    }

    /// <inheritdoc/>
    /// <exception cref="SkeinException">The job failed, the peer is gone, or the timeout passed.</exception>
    public override int Idle(int peer)
    {
        long now = Stopwatch.GetTimestamp();
        awaited = peer;
        if (started == 0)
        {
            started = now;
            return 0;
        }

        long waited = now - started;
        if (waited < SpinTicks && CanSpin(peer, now)) return 0;

        if (yields < Yields)
        {
            yields++;
            Thread.Yield();
            return 0;
        }

        Check(peer, now, waited);
        return SliceMilliseconds;
    }

    private bool CanSpin(int peer, long now)
    {
        if (peer < 0 || !transport.HasThisCore(peer))
        {
            if (now - started < GreedyTicks) Thread.SpinWait(4);
            else Thread.Yield();
            return true;
        }

        // That would only keep the peer from what is waited for. Sleeping is not enough: as long as one of them sleeps while the other
        // runs, the system sees no reason to part them.
        if (now - leftCore < LeavingTicks || !SystemMemory.Current.LeaveCore()) return false;
        leftCore = now;
        transport.ShowCore();
        return true;
    }

    private void Trace(TraceLog trace)
    {
        if (Stopwatch.GetTimestamp() - started < ShortestTraced) return;
        trace.Add(TraceKind.Wait, awaited < 0 ? "wait for any rank" : waits[awaited], started);
    }

    private void Check(int peer, long now, long waited)
    {
        communicator.ThrowIfFailed();
        if (peer >= 0 && communicator.StateOf(members[peer]) == PeerState.Left)
        {
            // Its last bytes may have come since they were looked for, so that only a wait that goes on is a loss.
            if (leftSince == 0) leftSince = now;
            else if (now - leftSince > leaverGraceTicks)
            {
                string reason = communicator.ReasonOf(members[peer]);
                throw new PeerLostException(
                    $"rank {members[peer]} left the job while rank {communicator.Rank} waited for it in {Describe()}"
                    + (reason.Length > 0 ? reason : "; all ranks have to make the same calls"));
            }
        }

        if (waited > DesyncTicks && !reported && Call is { } signature)
        {
            reported = true;
            communicator.ReportWaiting(group, signature, Describe());
        }

        if (waited > communicator.TimeoutTicks)
        {
            string whom = peer < 0 ? "any rank" : string.Create(CultureInfo.InvariantCulture, $"rank {members[peer]}");
            throw new CollectiveTimeoutException(string.Create(
                CultureInfo.InvariantCulture,
                $"rank {communicator.Rank} waited {waited / (double)Stopwatch.Frequency:F0} s for {whom} in {Describe()}; "
                + $"see that rank's log, or raise SKEIN_TIMEOUT_SECONDS"));
        }
    }

    private string Describe() => InGroup(Call?.ToString() ?? Activity);
}
