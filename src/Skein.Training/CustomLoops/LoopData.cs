using Skein.Training.Migrations;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Records which data a <see cref="DistributedLoop"/> trains on, and refuses to resume with other data. A <em>pass</em> is a loop over
/// batches that trains. The comparison depends on where the checkpoint was saved:
/// <list type="bullet">
/// <item>Within a pass, the resumed pass must have the same data.</item>
/// <item>Between two passes, the next one must, if all earlier passes of the outermost loop had the same data.</item>
/// <item>At the end of an outermost loop, the program would never show its data again. So it <em>replays</em> one iteration of that loop
/// while it fast-forwards, without any effect. Each pass in that iteration gets one batch, so that the program's sums over it are not
/// empty. A loader yields none if the iteration has no such sums.</item>
/// </list>
/// </summary>
internal sealed class LoopData(LoopJob job)
{
    // The ordinal of a pass that is the outermost loop itself.
    private const int Outermost = -1;

    private const string Remedy = $"resume with the same data, call {DeviceGenerator.SeedCalls} before creating or splitting it, and "
        + "shuffle with a DataLoader, or shuffle a copy of the samples with torch's own generator";

    // The passes of the latest outermost loop that has trained: the first one of its first iteration, and that of its latest iteration.
    private int loopOrdinal;
    private Pass? first;
    private Pass? latest;
    private bool hasVaried;

    // The values in the data of the restored position's innermost loop.
    private DataSummary? targetContent;

    // Whether the job has resumed, and has yet to compare any data.
    private bool isComparisonDue;

    /// <summary>Whether the program has replayed an iteration in this generation.</summary>
    public bool HasReplayed { get; private set; }

    // Whether several iterations have trained, all on the same data.
    private bool IsFixed => first is not null && first.Iteration != latest!.Iteration && !hasVaried;

    // The last iteration's code fits the restored weights best. But if the data varies, it may depend on all earlier iterations, as after
    // shuffling a list in place.
    private Pass? Replayed => IsFixed ? latest : first;

    /// <summary>Called once a generation has restored its state, if there is one.</summary>
    public void BeginGeneration()
    {
        HasReplayed = false;
        isComparisonDue = job.Generation.IsResumedByAll;
        if (isComparisonDue && job.Probe is null) job.Position.ReplayedIteration = Replayed?.Iteration;
    }

    /// <summary>Called at every boundary. Records the loop's data once the loop has turned out to be a pass.</summary>
    public void Record(LoopLevel level)
    {
        if (job.Checkpoints is null || job.Position.IsFastForwarding || !level.HasTrained || level.Depth > 2) return;
        LoopLevel outermost = level.Depth == 1 ? level : level.Parent!;
        if (outermost.Ordinal != loopOrdinal) (loopOrdinal, first, latest, hasVaried) = (outermost.Ordinal, null, null, false);

        long iteration = level == outermost ? 0 : outermost.Index;
        int ordinal = level == outermost ? Outermost : level.Ordinal;
        bool isFirstOfIteration = latest is null || (latest.Ordinal != Outermost && ordinal != Outermost && latest.Iteration != iteration);
        if (isFirstOfIteration && !level.Data.IsEmpty) Add(new Pass(iteration, ordinal, level.Data));
        if (latest?.Iteration == iteration && ordinal != Outermost) latest.TrainedLoops |= level.OrdinalBit;
    }

    /// <summary>Checks that a pass which is resumed after its start has the same samples, in the same order.</summary>
    public void CheckResumedPass(LoopLevel level)
    {
        isComparisonDue = false;
        if (level.Data.Matches(new DataMark(job.Position.TargetFingerprint, targetContent))) return;
        string problem = $"the data or its order differs from that of the pass in which step {job.Generation.Steps} was saved";
        // A checkpoint without a summary of its values does not record how its table was split either.
        string remedy = (targetContent is null ? ProgramCheckpoints.DescribeStatedValue() : null) ?? Remedy;
        // A survivor's System.Random has advanced. Another random order is better than losing the job.
        if (job.Generation.IsResumedByAll) job.RefuseResume($"{problem}: {remedy}");
        else job.Warn($"{problem}, so the rest of it may repeat some samples and miss others: {Remedy}");
    }

    /// <summary>
    /// Called at each boundary while the program fast-forwards, to steer a replay. Returns true if the next iteration is the replayed one.
    /// </summary>
    public bool ContinueReplay(LoopLevel level, bool hasNext)
    {
        if (job.Position.ReplayedIteration is null) return false;
        Pass pass = Replayed!;
        if (level.Depth == 1 && job.Position.HoldsTarget(level)) return ContinueOutermostLoop(level, hasNext, pass);

        bool isInReplay = level.Depth == 2 && level.Parent!.JumpsTo is not null;
        if (!isInReplay) return false;
        if (level.Ordinal == pass.Ordinal) CompareReplayed(level, pass);
        bool hasTrained = (pass.TrainedLoops & level.OrdinalBit) != 0;
        if (hasTrained && level.Index == 0) level.JumpsTo = (LoopPosition.AfterBreak, 0);
        return false;
    }

    /// <summary>Serializes the records, and the data of the current loop, for a checkpoint.</summary>
    public long[] ToNumbers()
    {
        if (job.Checkpoints is null) return [];
        long[] passes = first is null ? [] : [loopOrdinal, hasVaried ? 1 : 0, .. first.ToNumbers(), .. latest!.ToNumbers()];
        return [.. job.Position.Current.Data.ToNumbers(), .. passes];
    }

    /// <summary>Restores the result of <see cref="ToNumbers"/>, which is empty for a checkpoint of release 0.6.0 or earlier.</summary>
    public void Restore(ReadOnlySpan<long> numbers)
    {
        (first, latest, hasVaried, targetContent) = (null, null, false, null);
        if (numbers.IsEmpty) return;
        targetContent = DataMark.OfNumbers(numbers).Content;
        if (numbers[DataMark.Numbers..] is not [long ordinal, long varied, .. var passes]) return;
        loopOrdinal = (int)ordinal;
        hasVaried = varied != 0;
        first = Pass.OfNumbers(passes);
        latest = Pass.OfNumbers(passes[Pass.Numbers..]);
        if (latest.Iteration == first.Iteration) latest = first;
    }

    private void Add(Pass pass)
    {
        bool differs = first is not null && !first.Data.Matches(pass.Data);
        if (differs && isComparisonDue && IsFixed) job.RefuseResume($"the data differs from that of all earlier epochs: {Remedy}");
        isComparisonDue = false;
        hasVaried |= differs;
        first ??= pass;
        latest = pass;
    }

    private bool ContinueOutermostLoop(LoopLevel level, bool hasNext, Pass pass)
    {
        if (level.JumpsTo is { } target)
        {
            bool hasEnded = target.Index == LoopPosition.AfterBreak || target.Index >= level.Length;
            if (hasEnded && hasNext && level.Ordinal == loopOrdinal)
            {
                job.Position.EmptiedLoops = PassResults.MayBeRead(job.Extra.Names) ? 0 : pass.TrainedLoops;
                HasReplayed = true;
                return true;
            }

            // Either the loop has further iterations, which show their data themselves, or the program has left the replay with break.
            level.Advance();
        }

        if (HasReplayed && pass.Ordinal == Outermost) CompareReplayed(level, pass);
        return false;
    }

    private void CompareReplayed(LoopLevel level, Pass pass)
    {
        // A loop over steps has no data until its first iteration has drawn a batch.
        if (!isComparisonDue || (level.Kind != LoopKind.Batches && level.Data.IsEmpty)) return;
        isComparisonDue = false;
        if (level.Data.Matches(pass.Data)) return;

        string problem = $"training had finished after step {job.Generation.Steps}, but the data or its order differs from that of the "
            + "finished run, so the result is the model of the earlier data";
        // The registered values are those of the last step, and so would choose other batches from the same data.
        bool isCertain = IsFixed || pass.Data.Content is { IsOfDataset: true } || !job.Extra.Local.MayChooseBatches;
        if (isCertain) job.RefuseResume($"{problem}: {Remedy}");
        else job.Warn($"{problem}, unless a value in ExtraState chooses the batches: for new data, choose another --run-dir");
    }

    /// <summary>The first pass in one iteration of an outermost loop.</summary>
    private sealed record Pass(long Iteration, int Ordinal, DataMark Data)
    {
        public const int Numbers = 3 + DataMark.Numbers;

        /// <summary>A bit for the ordinal of each loop that has trained in that iteration.</summary>
        public long TrainedLoops { get; set; }

        public static Pass OfNumbers(ReadOnlySpan<long> numbers) =>
            new(numbers[0], (int)numbers[1], DataMark.OfNumbers(numbers[3..])) { TrainedLoops = numbers[2] };

        public long[] ToNumbers() => [Iteration, Ordinal, TrainedLoops, .. Data.ToNumbers()];
    }
}
