using Skein.Core;
using Skein.Core.Notices;
using Skein.Training.Checkpointing;
using Skein.Training.Reports;
using Skein.Training.Telemetry;

namespace Skein.Training.Elastic;

/// <summary>
/// The history of an elastic job's generations, each of which is a period with one set of ranks. Survivors send the history to new ranks,
/// so that whichever rank ends up as rank 0 can report all of it.
/// </summary>
/// <remarks>
/// Each generation calls <see cref="Synchronize"/> once its group has formed, <see cref="Begin"/> once it has restored its state, and
/// <see cref="EndStep"/> after every step. A generation enters the history only in <see cref="Begin"/>. A failure may move the job back to
/// an earlier step, and the difference counts as lost steps.
/// </remarks>
/// <param name="onBegin">Called on rank 0 when a generation's first step is known.</param>
internal sealed class GenerationLog(Action<TrainingGeneration>? onBegin)
{
    /// <summary>The warning of a program whose ranks were all restarted.</summary>
    public const string LostState =
        "the trained state was lost and there is no checkpoint, so training starts from step 0: pass --checkpoint-every";

    private readonly List<TrainingGeneration> generations = [];
    private ProcessGroup? group;

    // The number of the last generation in which this rank trained; -1 for none.
    private long trainedGeneration = -1;

    // The last completed step of the current generation, and the furthest one of all generations before it.
    private long reachedStep;
    private long furthestEarlierStep;
    // Whether any rank has completed the fit. A failure after that makes another generation repeat the fit's end.
    private bool hasFinished;
    private TrainingReport? finalReport;
    // A copy of the current generation's entry that other threads may read; null until Begin.
    private volatile TrainingGeneration? running;

    // The membership change that has led to the current generation.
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

    /// <summary>Tells the user of a launched program that ranks have failed or joined.</summary>
    public static void Print(TrainingGeneration generation)
    {
        if (generation is { Lost: 0, Joined: 0 }) return;
        string ranks = Plural.Count(generation.WorldSize, "rank");
        string repeated = generation.StepsLost > 0 ? $", and repeats {Plural.Count(generation.StepsLost, "step")}" : "";
        HostProcess.WriteLine($"elastic: training continues on {ranks} from step {generation.Step}{repeated}");
    }

    /// <summary>Gives all ranks of a new generation the same history, and counts the ranks that failed or joined. Collective.</summary>
    /// <param name="newGroup">The new generation's process group.</param>
    /// <param name="failure">The error that ended this rank's last generation; null if the rank is new, or paused for new ranks.</param>
    public void Synchronize(ProcessGroup newGroup, string? failure)
    {
        // 1. Find the ranks that know the latest generation.
        var local = new RankHistory(Current?.Generation ?? -1, trainedGeneration, reachedStep, failure, Saved, hasFinished);
        RankHistory[] histories = newGroup.GatherObjects(local);
        long latest = histories.Max(static history => history.Last);
        // A rank may know that generation without having trained in it, if it got the history in a Synchronize that no fit followed.
        RankHistory[] upToDate = [.. histories.Where(history => history.Last == latest)];
        group = newGroup;
        running = null;
        hasFinished = histories.Any(static history => history.HasFinished);

        // 2. One of them sends the history, from the oldest generation that any rank knows as its last, so that the message stays short.
        long first = histories.Min(static history => history.Last);
        int sender = Array.IndexOf(histories, upToDate[0]);
        TrainingGeneration[] sent = newGroup.Rank == sender ? [.. generations.Where(generation => generation.Generation >= first)] : [];
        TrainingGeneration[] received = newGroup.GatherObjects(sent)[sender];
        generations.RemoveAll(generation => generation.Generation >= first);
        generations.AddRange(received);
        Saved = upToDate[0].Saved;
        reachedStep = upToDate.Max(static history => history.Reached);
        furthestEarlierStep = generations.Select(static generation => generation.Step + generation.StepsLost).Append(reachedStep).Max();

        // 3. Compare the new ranks with those that trained in the latest generation. Begin records the result.
        int survivors = histories.Count(history => history.Trained == latest);
        int lost = latest < 0 ? 0 : generations[^1].WorldSize - survivors;
        int joined = latest < 0 ? 0 : newGroup.WorldSize - survivors;
        string? firstFailure = upToDate.Select(static history => history.Loss).OfType<string>().FirstOrDefault();
        string arrival = joined == 1 ? "a rank has come" : $"{joined} ranks have come";
        change = (lost, joined, firstFailure ?? (latest < 0 ? "all have come" : arrival));
    }

    /// <summary>Records the last step of a job that has lost all ranks that knew it, so that the lost steps are still counted.</summary>
    public void RestoreReachedStep(long step) => furthestEarlierStep = reachedStep = step;

    /// <summary>Records the position from which the generation trains, unless an earlier fit has begun it.</summary>
    public void Begin(TrainingPosition position)
    {
        if (running is not null) return;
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

    /// <summary>
    /// Returns the final report of a fit. If the last generation only repeated the fit's end after a failure, it has no throughput of its
    /// own, so the samples and times of all generations replace those in its report.
    /// </summary>
    /// <param name="report">The last generation's report, which has the losses and evaluations of the whole fit.</param>
    public TrainingReport CompleteReport(TrainingReport report)
    {
        // The fit has finished before, or a generation other than the first has completed no step.
        bool isRepeated = hasFinished || generations is [_, .., { Last: null }];
        hasFinished = true;
        TrainingGeneration? last = generations.FindLast(static generation => generation.Last is not null);
        if (!isRepeated || last is null) return finalReport = report;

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

    /// <summary>What one rank knows of the job's history, as it sends it to the others.</summary>
    /// <param name="Last">The number of the last generation that the rank knows of; -1 for none.</param>
    /// <param name="Trained">The number of the last generation that the rank trained in; -1 for none.</param>
    /// <param name="Reached">The last step that the rank has seen completed.</param>
    /// <param name="Loss">The error that ended the rank's last generation.</param>
    /// <param name="Saved">The totals of the checkpoints that the rank knows of.</param>
    /// <param name="HasFinished">Whether any rank has already finished the fit.</param>
    private sealed record RankHistory(long Last, long Trained, long Reached, string? Loss, CheckpointTotals Saved, bool HasFinished);
}
