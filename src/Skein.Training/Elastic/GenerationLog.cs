using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Telemetry;

namespace Skein.Training.Elastic;

/// <summary>
/// The history of an elastic job's generations. Survivors send it to new ranks, so that any rank can report all of it as the final rank 0.
/// </summary>
/// <param name="onBegin">Called on rank 0 when a generation's first step is known.</param>
internal sealed class GenerationLog(Action<TrainingGeneration>? onBegin)
{
    private readonly List<TrainingGeneration> generations = [];
    private ProcessGroup? group;
    private long trainedGeneration = -1;
    private long reachedStep;
    private long furthestEarlierStep;
    private bool hasFinished;
    private TrainingReport? finalReport;
    private volatile TrainingGeneration? running;
    private (int Lost, int Joined, string Reason) change;

    /// <summary>The report on all generations.</summary>
    public ElasticReport Report => new([.. generations]);

    /// <summary>The checkpoints of the generations before the current one.</summary>
    public CheckpointTotals Saved { get; set; } = new(0, default, null);

    /// <summary>Whether no rank of the job has trained before.</summary>
    public bool IsFirst => generations.Count == 0;

    /// <summary>The latest generation; null before the first.</summary>
    public TrainingGeneration? Current => IsFirst ? null : generations[^1];

    /// <summary>The current generation once its fit has started, and the last step that it has completed. Thread-safe.</summary>
    public (TrainingGeneration? Generation, long Step) Progress => (running, Volatile.Read(ref reachedStep));

    /// <summary>The last step that any generation has completed, even if the job has gone back since. Thread-safe.</summary>
    public long FurthestStep => Math.Max(Volatile.Read(ref furthestEarlierStep), Volatile.Read(ref reachedStep));

    /// <summary>Gives all ranks of a new generation the same history. Collective.</summary>
    /// <param name="newGroup">The ranks.</param>
    /// <param name="failure">The error that ended this rank's last generation; null if the rank is new, or has paused for new ranks.</param>
    public void Synchronize(ProcessGroup newGroup, string? failure)
    {
        RankHistory[] histories = newGroup.GatherObjects(
            new RankHistory(IsFirst ? -1 : generations[^1].Generation, trainedGeneration, reachedStep, failure, Saved, hasFinished));
        long latest = histories.Max(static history => history.Last);
        // Some ranks may know the last generation only from an exchange after which they did not train.
        RankHistory[] informed = [.. histories.Where(history => history.Last == latest)];
        int survivors = histories.Count(history => history.Trained == latest);
        group = newGroup;
        running = null;
        hasFinished = histories.Any(static history => history.HasFinished);
        // Only the missing generations are sent, so that the exchange does not grow with the history.
        long oldestKnown = histories.Min(static history => history.Last);
        int sender = Array.IndexOf(histories, informed[0]);
        TrainingGeneration[] missing = newGroup.GatherObjects<TrainingGeneration[]>(
            newGroup.Rank == sender ? [.. generations.Where(generation => generation.Generation >= oldestKnown)] : [])[sender];
        generations.RemoveAll(generation => generation.Generation >= oldestKnown);
        generations.AddRange(missing);
        Saved = informed[0].Saved;
        reachedStep = informed.Max(static history => history.Reached);
        furthestEarlierStep = generations.Select(static generation => generation.Step + generation.StepsLost).Append(reachedStep).Max();
        (int lost, int joined) =
            latest < 0 ? (0, 0) : (generations[^1].WorldSize - survivors, newGroup.WorldSize - survivors);
        string? reason = informed.Select(static history => history.Loss).OfType<string>().FirstOrDefault();
        change = (lost, joined, reason ?? (latest < 0 ? "all have come" : joined == 1 ? "a rank has come" : $"{joined} ranks have come"));
    }

    /// <summary>Records the last step of a job that has lost all ranks that knew it, so that the lost steps are still counted.</summary>
    public void RestoreReachedStep(long step) => furthestEarlierStep = reachedStep = step;

    /// <summary>Records the position from which the generation trains.</summary>
    public void Begin(TrainingPosition position)
    {
        generations.Add(new TrainingGeneration
        {
            Generation = group!.Generation,
            Step = position.TotalSteps,
            Samples = position.TotalSamples,
            WorldSize = group.WorldSize,
            Members = group.Processes,
            Transport = group.TransportName,
            Lost = change.Lost,
            Joined = change.Joined,
            StepsLost = Math.Max(0, reachedStep - position.TotalSteps),
            Reason = change.Reason,
            Time = TimeProvider.System.GetUtcNow().UtcDateTime,
        });
        trainedGeneration = group.Generation;
        reachedStep = position.TotalSteps;
        running = generations[^1];
        TrainingInstruments.Record(generations[^1]);
        if (group.Rank == 0) onBegin?.Invoke(generations[^1]);
    }

    /// <summary>Records a completed step.</summary>
    public void EndStep(TrainingPosition position)
    {
        var mark = new StepMark(TimeProvider.System.GetUtcNow().UtcDateTime, position.TotalSamples);
        generations[^1] = generations[^1] with { First = generations[^1].First ?? mark, Last = mark };
        running = generations[^1];
        reachedStep = position.TotalSteps;
    }

    /// <summary>Copies the <see cref="Progress"/> of a rank that trains, on a rank that waits.</summary>
    public void CopyProgress(TrainingGeneration generation, long step)
    {
        if (trainedGeneration == generation.Generation) generations[^1] = generation;
        else generations.Add(generation);
        trainedGeneration = generation.Generation;
        reachedStep = step;
    }

    /// <summary>Gives a report the throughput of the whole fit, if its generation only repeated the end after a failure.</summary>
    /// <param name="report">The last generation's report, which has the losses and evaluations of the whole fit.</param>
    public TrainingReport CompleteReport(TrainingReport report)
    {
        bool isRepeated = hasFinished || generations is [_, .., { Last: null }];
        hasFinished = true;
        if (!isRepeated || generations.FindLast(static generation => generation.Last is not null) is not { } last) return finalReport = report;

        TrainingGeneration first = generations[0];
        TimeSpan wall = last.Last!.Time - first.Time;
        long communication = Math.Min(wall.Ticks, finalReport?.CommunicationTime.Ticks ?? 0);
        return finalReport = report with
        {
            Samples = last.Last.Samples - first.Samples,
            WallTime = wall,
            CommunicationTime = TimeSpan.FromTicks(communication),
            ComputeTime = wall - TimeSpan.FromTicks(communication),
        };
    }

    /// <param name="Last">The number of the last generation that the rank knows of; -1 for none.</param>
    /// <param name="Trained">The number of the last generation that it trained in; -1 for none.</param>
    /// <param name="Reached">The last step that it has seen completed.</param>
    /// <param name="Loss">The error that ended its last generation.</param>
    /// <param name="Saved">The checkpoints that it knows of.</param>
    /// <param name="HasFinished">Whether any rank has already finished the fit.</param>
    private sealed record RankHistory(long Last, long Trained, long Reached, string? Loss, CheckpointTotals Saved, bool HasFinished);
}
