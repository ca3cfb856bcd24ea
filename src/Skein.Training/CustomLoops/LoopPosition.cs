namespace Skein.Training;

/// <summary>
/// Where a program is in its nested loops, and where it must get to after a restore. Every random number derives from the position, so no
/// generator has to be saved.
/// </summary>
internal sealed class LoopPosition
{
    /// <summary>The index of a loop that the program has left with <c>break</c>.</summary>
    public const long AfterBreak = long.MaxValue;

    private const int CommonStream = -1;

    private SavedLevel[]? target;
    private long targetTime;

    /// <summary>The innermost running loop, or the program outside them.</summary>
    public LoopLevel Current { get; private set; } = new(null, LoopKind.Program);

    /// <summary>The program's seed, as rank 0 had it at the start of the run.</summary>
    public long Seed { get; set; }

    /// <summary>Counts the boundaries between iterations, so that the ranks can tell which of them is behind.</summary>
    public long LogicalTime { get; set; }

    /// <summary>The number of loops over batches that have trained and ended. It is the epoch of a loader's order.</summary>
    public int TrainedPasses { get; private set; }

    /// <summary>The checksum of the first batch that the program has drawn or read itself in this run; 0 before that.</summary>
    public long FirstBatchChecksum { get; set; }

    /// <summary>Whether a state is restored, and the program has yet to reach the place where it was saved.</summary>
    public bool IsFastForwarding => target is not null;

    /// <summary>Whether the saved place is in the program's first loop itself, so that no code runs on the way there.</summary>
    public bool IsTargetInFirstLoop => target is [{ Ordinal: 0 }];

    /// <summary>The <see cref="LoopLevel.Fingerprint"/> that the loop of the saved place had.</summary>
    public long TargetFingerprint => target![^1].Fingerprint;

    /// <summary>The batch of the innermost iteration that has one.</summary>
    public BatchSizes? BatchSizes
    {
        get
        {
            LoopLevel? level = Current;
            while (level is { BatchSizes: null }) level = level.Parent;
            return level?.BatchSizes;
        }
    }

    /// <summary>Begins a loop inside the running iteration.</summary>
    public LoopLevel EnterLoop(LoopKind kind) => Current = new LoopLevel(Current, kind) { Ordinal = Current.InnerLoopCount++ };

    /// <summary>Ends a loop.</summary>
    public void ExitLoop(LoopLevel level)
    {
        Current = level.Parent!;
        if (!level.HasTrained) return;
        Current.TrainedInnerLoops.Add(level.Ordinal);
        if (level.Kind == LoopKind.Batches && !IsFastForwarding) TrainedPasses++;
    }

    /// <summary>Notes that the running iterations compute gradients.</summary>
    public void RecordTraining()
    {
        for (LoopLevel? level = Current; level is { HasTrained: false }; level = level.Parent) level.HasTrained = true;
    }

    /// <summary>Seeds LibTorch with numbers that all ranks have in common.</summary>
    /// <param name="key">Distinguishes the uses within an iteration.</param>
    public void SeedCommon(long key) => RankGenerator.Seed(CommonStream, Mix(HashOf(Current), key));

    /// <summary>Seeds LibTorch with numbers that no other rank has.</summary>
    public void SeedLocal(int rank, long key) => RankGenerator.Seed(rank, Mix(HashOf(Current), key));

    /// <summary>Seeds LibTorch for an iteration of the innermost loop, as it was or will be seeded when the loop is there.</summary>
    public void SeedCommonAt(long index) => RankGenerator.Seed(CommonStream, Mix(HashOf(Current, index), long.MaxValue));

    /// <summary>Returns the position as checkpoints store it.</summary>
    public long[] ToNumbers()
    {
        List<long> numbers = [Seed, LogicalTime, TrainedPasses, FirstBatchChecksum];
        Append(Current);
        return [.. numbers];

        void Append(LoopLevel level)
        {
            if (level.Parent is not { } parent) return;
            Append(parent);
            numbers.AddRange(level.Ordinal, level.Index, level.Samples, level.Fingerprint, level.HasTrained ? 1 : 0);
            numbers.Add(parent.TrainedInnerLoops.Count);
            foreach (int ordinal in parent.TrainedInnerLoops) numbers.Add(ordinal);
        }
    }

    /// <summary>Begins to seek the place of <see cref="ToNumbers"/>; none ends the seeking.</summary>
    public void SetTarget(ReadOnlySpan<long> numbers)
    {
        target = null;
        if (numbers.IsEmpty) return;
        Seed = numbers[0];
        targetTime = numbers[1];
        TrainedPasses = (int)numbers[2];
        FirstBatchChecksum = numbers[3];

        var levels = new List<SavedLevel>();
        ReadOnlySpan<long> rest = numbers[4..];
        while (rest is [long ordinal, long index, long samples, long fingerprint, long hasTrained, long earlier, .. var after])
        {
            levels.Add(new((int)ordinal, index, samples, fingerprint, hasTrained != 0, after[..(int)earlier].ToArray()));
            rest = after[(int)earlier..];
        }

        target = [.. levels];
    }

    /// <summary>Ends the seeking.</summary>
    /// <param name="restoresTime">False for a rank that is already past the saved place.</param>
    public void EndFastForward(bool restoresTime)
    {
        if (restoresTime) LogicalTime = targetTime;
        target = null;
    }

    /// <summary>Returns whether the saved place is in some iteration of this loop.</summary>
    public bool LeadsToTarget(LoopLevel level) => FindSavedSibling(level)?.Ordinal == level.Ordinal;

    /// <summary>Returns whether the saved place is between two iterations of this loop itself.</summary>
    public bool HoldsTarget(LoopLevel level) => LeadsToTarget(level) && level.Depth == target!.Length;

    /// <summary>Returns whether a loop comes before the one that leads to the saved place.</summary>
    public bool PrecedesTarget(LoopLevel level) => level.Ordinal < FindSavedSibling(level)?.Ordinal;

    /// <summary>Returns whether the program has gone past the saved place.</summary>
    public bool HasMissedTarget(LoopLevel level) =>
        FindSavedSibling(level) is { } saved && (level.Ordinal > saved.Ordinal || (level.Ordinal == saved.Ordinal && level.Index != saved.Index));

    /// <summary>Returns whether the saved state already contains all training of this loop.</summary>
    public bool IsAlreadyTrained(LoopLevel level) => FindSavedSibling(level)?.TrainedBefore.Contains(level.Ordinal) == true;

    /// <summary>Moves a loop that <see cref="LeadsToTarget"/> to the iteration of the saved place.</summary>
    public void MoveToTarget(LoopLevel level)
    {
        SavedLevel saved = FindSavedSibling(level)!;
        level.MoveTo(saved.Index, saved.Samples);
        level.HasTrained = saved.HasTrained;
    }

    private static long Mix(long hash, long value) => (long)new SplitMix64(hash, value).State;

    /// <summary>Returns the saved loop among the siblings of this one; null if the saved place is not in its parent's iteration.</summary>
    private SavedLevel? FindSavedSibling(LoopLevel level)
    {
        if (target is null || level.Depth > target.Length) return null;
        LoopLevel parent = level.Parent!;
        bool isInParent = parent.Depth == 0 || (LeadsToTarget(parent) && parent.Index == target[parent.Depth - 1].Index);
        return isInParent ? target[level.Depth - 1] : null;
    }

    private long HashOf(LoopLevel level) => HashOf(level, level.Index);

    private long HashOf(LoopLevel level, long index) => level.Parent is { } parent ? Mix(Mix(HashOf(parent), level.Ordinal), index) : Seed;

    private sealed record SavedLevel(int Ordinal, long Index, long Samples, long Fingerprint, bool HasTrained, long[] TrainedBefore);
}
