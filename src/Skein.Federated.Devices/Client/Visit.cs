using System.Diagnostics;

namespace Skein.Federated.Devices.Client;

/// <summary>The stay of a device that does at most one round. Not thread-safe.</summary>
/// <param name="wait">The limit of each wait: for the coordinator, a query, a round, and the queries that follow the round.</param>
internal sealed class Visit(TimeSpan wait)
{
    private readonly Stopwatch waited = new();
    private int trainedRound;

    public TimeSpan Wait => wait;

    /// <summary>Whether a round has accepted an update.</summary>
    public bool HasContributed { get; set; }

    /// <summary>Whether the training has ended.</summary>
    public bool IsFinished { get; set; }

    /// <summary>The time until the next round can start, as last heard; null if rounds are not paced.</summary>
    public TimeSpan? NextRound { get; private set; }

    /// <summary>Tells the coordinator how long the device stays, and for what.</summary>
    public void Describe(NextTaskRequest request)
    {
        waited.Start();
        request.VisitMilliseconds = (uint)Math.Max(0, (wait - waited.Elapsed).TotalMilliseconds);
        request.TrainedRound = trainedRound;
    }

    /// <summary>Notes the coordinator's reply, and returns whether the device stays for it.</summary>
    public bool Accept(TaskReply reply)
    {
        IsFinished = reply.Finished is not null;
        NextRound = reply.HasNextRoundMilliseconds ? TimeSpan.FromMilliseconds(reply.NextRoundMilliseconds) : null;
        if (reply.Nothing is not null) return !reply.EndsVisit && waited.Elapsed < wait;
        if (reply.Training is not { } task) return true;
        trainedRound = task.Round;
        waited.Reset();
        return true;
    }
}

/// <summary>Ends a <see cref="Visit"/> that would have to wait for the column statistics, or for its daily traffic limit.</summary>
internal sealed class VisitOverException() : OperationCanceledException("the coordinator has no work for this visit");
