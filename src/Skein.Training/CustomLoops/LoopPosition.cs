using Skein.Core.Numerics;
using Skein.Training.CustomLoops.Check;

namespace Skein.Training.CustomLoops;

/// <summary>
/// The position of a program in the nested loops of a <see cref="DistributedLoop"/>, such as "epoch 3, batch 17". A checkpoint stores this
/// position. Every random seed derives from it, so no generator state has to be saved.
/// </summary>
/// <remarks>
/// <para>
/// Each running loop is a <see cref="LoopLevel"/> with three numbers: its <em>depth</em> of nesting, its <em>ordinal</em> among the loops
/// in the enclosing iteration (its <em>siblings</em>), and the <em>index</em> of its iteration. If each epoch trains and then validates,
/// the training loop has depth 2 and ordinal 0, and the validation loop has depth 2 and ordinal 1. A <em>boundary</em> is the point between
/// two iterations, and only there can a position be saved.
/// </para>
/// <para>
/// After a restore, the saved position is the <em>target</em>. The program starts again from its top, and <em>fast-forwards</em>: it skips
/// the loops that were already trained, and each loop that contains the target jumps to its saved iteration. For "epoch 3, batch 17", the
/// loop over epochs jumps to 3, and then the training loop in that epoch jumps to 17.
/// </para>
/// </remarks>
internal sealed class LoopPosition
{
    /// <summary>The index of a loop that the program has left with <c>break</c>.</summary>
    public const long AfterBreak = long.MaxValue;

    // The random stream that all ranks share. Streams from 0 up belong to single ranks.
    private const int CommonStream = -1;

    // The loops of the target, from the outermost to the innermost; null unless the program is fast-forwarding.
    private SavedLevel[]? target;
    private long targetTime;

    /// <summary>The innermost running loop, or the root level outside all loops.</summary>
    public LoopLevel Current { get; private set; } = new(null, LoopKind.Program);

    /// <summary>The program's seed, as rank 0 had it at the start of the run.</summary>
    public long Seed { get; set; }

    /// <summary>The random stream of rank 0. A check changes it, to learn whether the result depends on the ranks' numbers.</summary>
    public int FirstStream { get; set; }

    /// <summary>Whether a check has turned the ranks' own random streams off.</summary>
    public bool IsNoiseOff { get; set; }

    /// <summary>The number of iteration boundaries that the program has crossed, by which the ranks tell which of them is behind.</summary>
    public long LogicalTime { get; set; }

    /// <summary>The number of completed training loops over batches. It is the epoch that seeds a loader's shuffle.</summary>
    public int TrainedPasses { get; set; }

    /// <summary>The checksum of the run's first batch that did not come from a <c>DataLoader</c>; 0 before that batch.</summary>
    public long FirstBatchChecksum { get; set; }

    /// <summary>Whether a state has been restored, and the program has yet to reach the target.</summary>
    public bool IsFastForwarding => target is not null;

    /// <summary>Whether the target is directly in the program's first loop, so that the program reaches it without running code.</summary>
    public bool IsTargetInFirstLoop => target is [{ Ordinal: 0 }];

    /// <summary>Whether the program passes the code after an outermost loop on its way to the target.</summary>
    public bool IsTargetAfterFirstLoop => target is [{ Ordinal: > 0 }, ..];

    /// <summary>The iteration of the target's loop to replay if that loop has ended (see <see cref="LoopData"/>); or null.</summary>
    public long? ReplayedIteration { get; set; }

    /// <summary>A bit for the ordinal of each loop in the replayed iteration whose loader yields no batch.</summary>
    public long EmptiedLoops { get; set; }

    /// <summary>
    /// The saved checksum of the data of the target's innermost loop, which shows whether a resume continues the same pass.
    /// </summary>
    public long TargetFingerprint => target![^1].Fingerprint;

    /// <summary>The sizes of the current batch, from the innermost loop that has a batch; null if there is none.</summary>
    public BatchSizes? BatchSizes
    {
        get
        {
            LoopLevel? level = Current;
            while (level is { BatchSizes: null }) level = level.Parent;
            return level?.BatchSizes;
        }
    }

    /// <summary>Begins a loop inside the current iteration.</summary>
    public LoopLevel EnterLoop(LoopKind kind)
    {
        var level = new LoopLevel(Current, kind) { Ordinal = Current.InnerLoopCount++ };
        // A loader's pass ends once all its samples are used.
        if (Current is { Depth: 1, JumpsTo: not null } && (EmptiedLoops & level.OrdinalBit) != 0) level.Samples = int.MaxValue;
        return Current = level;
    }

    /// <summary>Ends a loop.</summary>
    public void ExitLoop(LoopLevel level)
    {
        Current = level.Parent!;
        if (!level.HasTrained) return;
        Current.TrainedInnerLoops.Add(level.Ordinal);
        if (level.Kind == LoopKind.Batches && !IsFastForwarding) TrainedPasses++;
    }

    /// <summary>Records that the current loop, and all loops around it, have computed gradients.</summary>
    public void RecordTraining()
    {
        for (LoopLevel? level = Current; level is { HasTrained: false }; level = level.Parent) level.HasTrained = true;
    }

    /// <summary>Seeds LibTorch's generator from the position, identically on all ranks.</summary>
    /// <param name="key">Distinguishes several uses within one iteration.</param>
    public void SeedCommon(long key) => SeedCommonStream(Mix(HashOf(Current), key));

    /// <summary>Seeds LibTorch's generator from the position and the rank, differently on each rank.</summary>
    public void SeedLocal(int rank, long key)
    {
        RankGenerator.Seed(FirstStream + rank, Mix(HashOf(Current), key));
        if (!IsNoiseOff) return;
        NoiseSwitchProbe.Probe.Require("the check of a program with random numbers, which --no-check skips,");
        NoiseSwitch.TurnOff();
    }

    /// <summary>Seeds LibTorch's generator for any iteration of the innermost loop, identically on all ranks.</summary>
    public void SeedCommonAt(long index) => SeedCommonStream(Mix(HashOf(Current, index), long.MaxValue));

    /// <summary>
    /// Serializes the position for a checkpoint: a header of four numbers, and then one entry for each loop from the outermost to the
    /// innermost.
    /// </summary>
    public long[] ToNumbers()
    {
        List<long> numbers = [Seed, LogicalTime, TrainedPasses, FirstBatchChecksum];
        Append(Current);
        return [.. numbers];

        void Append(LoopLevel level)
        {
            if (level.Parent is not { } parent) return;
            Append(parent);
            // The fields of a SavedLevel, in order. The last is a list, which follows its length.
            numbers.AddRange(level.Ordinal, level.Index, level.Samples, level.Fingerprint, level.HasTrained ? 1 : 0);
            numbers.Add(parent.TrainedInnerLoops.Count);
            foreach (int ordinal in parent.TrainedInnerLoops) numbers.Add(ordinal);
        }
    }

    /// <summary>
    /// Begins to fast-forward to a position that <see cref="ToNumbers"/> has serialized. An empty span clears the target.
    /// </summary>
    public void SetTarget(ReadOnlySpan<long> numbers)
    {
        target = null;
        ReplayedIteration = null;
        if (numbers.IsEmpty) return;
        Seed = numbers[0];
        targetTime = numbers[1];
        TrainedPasses = (int)numbers[2];
        FirstBatchChecksum = numbers[3];

        var levels = new List<SavedLevel>();
        ReadOnlySpan<long> rest = numbers[4..];
        while (rest is [long ordinal, long index, long samples, long fingerprint, long hasTrained, long trainedCount, .. var tail])
        {
            long[] trainedSiblings = tail[..(int)trainedCount].ToArray();
            levels.Add(new SavedLevel((int)ordinal, index, samples, fingerprint, hasTrained != 0, trainedSiblings));
            rest = tail[(int)trainedCount..];
        }

        target = [.. levels];
    }

    /// <summary>Clears the target, once the program has reached it.</summary>
    /// <param name="restoresTime">Whether to adopt the target's logical time. False for a rank that is already past the target.</param>
    public void EndFastForward(bool restoresTime)
    {
        if (restoresTime) LogicalTime = targetTime;
        target = null;
    }

    /// <summary>Returns whether the target is inside some iteration of this loop, or at one of its boundaries.</summary>
    public bool LeadsToTarget(LoopLevel level) => FindSavedSibling(level)?.Ordinal == level.Ordinal;

    /// <summary>Returns whether the target is a boundary of this loop itself, and not of an inner loop.</summary>
    public bool HoldsTarget(LoopLevel level) => LeadsToTarget(level) && level.Depth == target!.Length;

    /// <summary>Returns whether this loop comes before its sibling that leads to the target.</summary>
    public bool PrecedesTarget(LoopLevel level) => level.Ordinal < FindSavedSibling(level)?.Ordinal;

    /// <summary>Returns whether the program has gone past the target without reaching it.</summary>
    public bool HasMissedTarget(LoopLevel level)
    {
        if (FindSavedSibling(level) is not { } saved) return false;
        return level.Ordinal > saved.Ordinal || (level.Ordinal == saved.Ordinal && level.Index != saved.Index);
    }

    /// <summary>Returns whether this loop had finished training before the state was saved, so that it can be skipped.</summary>
    public bool IsAlreadyTrained(LoopLevel level) => FindSavedSibling(level)?.TrainedSiblings.Contains(level.Ordinal) == true;

    /// <summary>Moves a loop that <see cref="LeadsToTarget"/> to its saved iteration, or first to the one to replay.</summary>
    public void MoveToTarget(LoopLevel level)
    {
        SavedLevel saved = FindSavedSibling(level)!;
        level.MoveTo(saved.Index, saved.Samples);
        level.HasTrained = saved.HasTrained;
        level.JumpsTo = null;

        // A loop over batches shows its data at any position, except after a break.
        bool hidesData = level.Kind != LoopKind.Batches || saved.Index == AfterBreak;
        if (!hidesData || target!.Length > 1 || ReplayedIteration is not { } iteration) return;
        level.JumpsTo = (saved.Index, saved.Samples);
        level.MoveTo(iteration, samples: 0);
    }

    private void SeedCommonStream(long seed)
    {
        if (IsNoiseOff) NoiseSwitch.TurnOn();
        RankGenerator.Seed(CommonStream, seed);
    }

    private static long Mix(long hash, long value) => (long)new SplitMix64(hash, value).State;

    /// <summary>
    /// Returns the loop on the way to the target that is this loop or one of its siblings; null if the target is not in the current
    /// iteration of this loop's parent.
    /// </summary>
    private SavedLevel? FindSavedSibling(LoopLevel level)
    {
        if (target is null || level.Depth > target.Length) return null;
        LoopLevel parent = level.Parent!;
        bool isInParent = parent.Depth == 0 || (LeadsToTarget(parent) && parent.Index == target[parent.Depth - 1].Index);
        return isInParent ? target[level.Depth - 1] : null;
    }

    // Hashes the seed with the ordinal and the iteration of every loop down to this one. By default, the iteration is the current one.
    private long HashOf(LoopLevel level, long? index = null) =>
        level.Parent is { } parent ? Mix(Mix(HashOf(parent), level.Ordinal), index ?? level.Index) : Seed;

    /// <summary>
    /// One loop of a saved position. <c>TrainedSiblings</c> has the ordinals of the earlier loops that trained in the same enclosing
    /// iteration.
    /// </summary>
    private sealed record SavedLevel(int Ordinal, long Index, long Samples, long Fingerprint, bool HasTrained, long[] TrainedSiblings);
}
