using System.Diagnostics;
using System.Globalization;
using System.Runtime.InteropServices;
using System.Text;
using Skein.Collectives;
using Skein.Collectives.Recording;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Writes checkpoints with all ranks, each its part, while training goes on. A second one waits until the first is done. Calls are
/// collective, on the thread that trains.
/// </summary>
/// <param name="folder">Where.</param>
/// <param name="groups">Whose ranks train together; none for a process alone.</param>
/// <param name="warn">Told, on one rank, what could not be written and why. The checkpoints before are as they were.</param>
internal sealed class CheckpointWriter(CheckpointFolder folder, IEnumerable<ProcessGroup> groups, Action<string> warn) : IDisposable
{
    // The first byte of a rank's report on its part, and of rank 0's answer on the whole checkpoint.
    private const byte Failed = 0, Done = 1, DoneNonFinite = 2;

    private readonly ProcessGroup[] groups = [.. groups.Where(static group => group.WorldSize > 1)];
    private CheckpointPlan? plan;
    private StagedFile? image;
    private Task pending = Task.CompletedTask;
    private ReportTree? reports;
    private bool pendingHasRivals;

    /// <summary>Carries all files to the first rank, which then writes them; null if the ranks share the folder.</summary>
    public FileRelay? Relay { get; init; }

    /// <summary>Keeps per-rank state out of the files; null if they hold it.</summary>
    public HostCopies? HostCopies { get; init; }

    /// <summary>Called in the background before this rank writes. Its storage errors fail the checkpoint, and not the job.</summary>
    public Action? BeforeWriting { get; init; }

    /// <summary>The names of the tensors in which an infinity is damage, and not a mask.</summary>
    public IReadOnlySet<string>? MustBeFinite { get; set; }

    /// <summary>Whether the weights of <see cref="LatestStep"/> are NaN or infinite; the same on all ranks after <see cref="Wait"/>.</summary>
    public bool IsLatestNonFinite { get; private set; }

    /// <summary>The step of the last checkpoint that is there.</summary>
    public long? LatestStep { get; private set; }

    /// <summary>The number that are there.</summary>
    public int WrittenCount { get; private set; }

    /// <summary>The time that training has waited.</summary>
    public TimeSpan BlockedTime { get; private set; }

    /// <summary>Takes a copy of this rank's parts and begins to write them.</summary>
    /// <param name="parts">What the training has learned, after the same step on all ranks.</param>
    /// <param name="index">What else the index is to say.</param>
    /// <param name="hasConcurrentWriters">Whether a rank may stop waiting, and write the same step alone.</param>
    /// <param name="written">Called on rank 0 once the checkpoint is there.</param>
    public void BeginWrite(IReadOnlyList<StateTensor> parts, CheckpointIndex index, bool hasConcurrentWriters, Action<CheckpointIndex> written)
    {
        Wait();
        pendingHasRivals = hasConcurrentWriters;
        long start = Stopwatch.GetTimestamp();
        HostCopies.SplitState? division = HostCopies?.SplitOffRankState(parts, index);
        parts = division?.Parts ?? parts;
        index = division?.Index ?? index;
        PartMetadata[] held = [.. parts.Select(static part => PartMetadata.Of(part.Name, part.Type, part.Placement))];
        bool isKnown = plan is not null && held.SequenceEqual(plan.Parts);
        foreach (ProcessGroup group in groups) isKnown = Agreement.All(group, isKnown);
        if (!isKnown)
        {
            plan = CheckpointPlan.Create(groups, held, balancesLoad: Relay is null);
            image?.Dispose();
            image = new StagedFile(plan.ListSlices(plan.Rank));
        }

        image!.CopyValues(part => parts[part].Value);
        StateMemory.Release(division?.Reduced ?? [], kept: []);
        (CheckpointPlan now, StagedFile copy) = (plan!, image);
        string? failure = WriteRelayed(now, copy, index.Step);
        pending = Task.Run(() =>
        {
            division?.WriteLocal();
            return WriteAsync(now, copy, index, failure, written);
        });
        BlockedTime += Stopwatch.GetElapsedTime(start);
    }

    /// <summary>Waits until the checkpoint that is under way is there, or it is known why not.</summary>
    public void Wait()
    {
        long start = Stopwatch.GetTimestamp();
        pending.Block();
        BlockedTime += Stopwatch.GetElapsedTime(start);
    }

    /// <summary>Frees the memory once nothing is written from it any more.</summary>
    public void Dispose()
    {
        if (image is { } copy) _ = pending.ContinueWith(_ => copy.Dispose(), TaskScheduler.Default);
        image = null;
    }

    /// <summary>Writes the other ranks' files, which hold their per-rank state. Returns the first failure, or null.</summary>
    private string? WriteRelayed(CheckpointPlan plan, StagedFile image, long step)
    {
        string? failure = null;
        Relay?.GatherFiles(image, (rank, content) =>
        {
            try
            {
                folder.WritePart(step, plan.FileOf(rank), content);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException)
            {
                failure ??= error.Message;
            }
        });
        return failure;
    }

    private async Task WriteAsync(
        CheckpointPlan plan, StagedFile image, CheckpointIndex index, string? relayFailure, Action<CheckpointIndex> written)
    {
        byte[] own;
        Task<uint[]>? checksums = null;
        try
        {
            if (relayFailure is not null) throw new IOException(relayFailure);
            BeforeWriting?.Invoke();
            byte status = image.HasNonFiniteWeights(MustBeFinite) ? DoneNonFinite : Done;
            // While the disk writes.
            checksums = Task.Run(image.ComputeChecksums);
            long began = Stopwatch.GetTimestamp();
            if (Relay is null || plan.Rank == 0) folder.WritePart(index.Step, plan.FileOf(plan.Rank), image.Open());
            TraceLog.OfThisProcess.Add(TraceKind.Checkpoint, "write checkpoint", began);
            own = [status, .. BitConverter.GetBytes(image.Length), .. MemoryMarshal.AsBytes<uint>(await checksums.ConfigureAwait(false))];
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            own = [Failed, .. Encoding.UTF8.GetBytes(error.Message)];
            // The image may be freed once this method has ended.
            if (checksums is not null) await checksums.ConfigureAwait(false);
        }

        string key = string.Create(CultureInfo.InvariantCulture, $"checkpoint/{plan.Tag}/{index.Step}");
        try
        {
            if (groups.Length == 0) Finish(plan, index, [own], written);
            else await AgreeAsync(key, plan, index, own, written).ConfigureAwait(false);
        }
        catch (SkeinException error)
        {
            if (plan.Rank == 0) warn($"the checkpoint after step {index.Step} was not written: {error.Message}");
        }
    }

    private async Task AgreeAsync(string name, CheckpointPlan plan, CheckpointIndex index, byte[] own, Action<CheckpointIndex> written)
    {
        reports ??= new ReportTree(groups[0], plan.Rank, plan.Ranks);
        if (await reports.GatherAsync(name, own).ConfigureAwait(false) is { } ranks)
        {
            Finish(plan, index, ranks, written);
            byte status = IsLatestNonFinite ? DoneNonFinite : Done;
            await reports.AnswerAsync(name, LatestStep == index.Step ? status : Failed).ConfigureAwait(false);
            return;
        }

        byte answer = await reports.ReadAnswerAsync(name).ConfigureAwait(false);
        if (answer == Failed) return;
        IsLatestNonFinite = answer == DoneNonFinite;
        LatestStep = index.Step;
        WrittenCount++;
    }

    private void Finish(CheckpointPlan plan, CheckpointIndex index, byte[][] ranks, Action<CheckpointIndex> written)
    {
        string name = $"{folder.Storage.Name}/{CheckpointFolder.NameOf(index.Step)}";
        int failed = Array.FindIndex(ranks, static rank => rank[0] == Failed);
        if (failed >= 0)
        {
            warn($"the checkpoint {name} was not written: rank {failed}: {Encoding.UTF8.GetString(ranks[failed].AsSpan(1))}");
            Discard(plan, index.Step);
            return;
        }

        try
        {
            if (ranks.Any(static rank => rank[0] == DoneNonFinite)) index = index with { IsNonFinite = true };
            CheckpointIndex whole = plan.BuildIndex(index, [.. ranks.Select(static rank => new WrittenFile(
                BitConverter.ToInt64(rank, 1), MemoryMarshal.Cast<byte, uint>(rank.AsSpan(1 + sizeof(long))).ToArray()))]);
            folder.Commit(whole, pendingHasRivals);
            LatestStep = index.Step;
            WrittenCount++;
            IsLatestNonFinite = whole.IsNonFinite;
            written(whole);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            warn($"the checkpoint {name} was not written: {error.Message}");
            Discard(plan, index.Step);
        }
    }

    private void Discard(CheckpointPlan plan, long step)
    {
        // A bucket does not fill up, and during its outage every further request would hold up the other ranks.
        if (folder.Storage.AsBucket is null) folder.Discard(step, Enumerable.Range(0, plan.Ranks).Select(plan.FileOf));
    }
}
