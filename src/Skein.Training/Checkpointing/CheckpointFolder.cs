using System.Globalization;
using System.Text;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Training.Checkpointing.Transfer;
using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Manages one run's checkpoints, each in a folder <c>step-NNNNNNNN</c>: finds the latest intact one, commits new ones, and marks or
/// deletes old ones. Thread-safe.
/// </summary>
/// <remarks>
/// Each rank writes one file, <c>part-RANK-of-SIZE-TAG.safetensors</c> (<see cref="WritePart"/>). <see cref="Commit"/> then writes
/// <c>index.json</c>, which lists those files. If several ranks saved a step alone after a failure, its folder may also hold files that the
/// index does not list. A checkpoint is:
/// <list type="bullet">
/// <item><em>completed</em> once it has an index, and <em>intact</em> if all listed files also have their recorded lengths;</item>
/// <item><em>superseded</em> if it is damaged, or a rollback or a new run has left it behind, so that a resume skips it;</item>
/// <item><em>automatic</em> if no user has asked for it, and <em>optional</em> if only the default interval of a job on one host caused
/// it.</item>
/// </list>
/// Three <em>marker</em> files may stand beside the index: <c>superseded</c>; <c>attempts</c>, which counts the jobs that crashed after
/// resuming from it; and <c>finished</c>, on a finished run's last checkpoint. <em>Rotation</em> deletes old checkpoints after a save.
/// <para>Until a run on a folder of data has finished, <c>data-files.json</c> lists the files that it began with. If the storage has no
/// checkpoint yet, <c>--resume</c> starts from step 0. If it holds weight files instead, such as <c>.pt</c> files, <c>--resume</c> stops
/// with an error.</para>
/// </remarks>
/// <param name="storage">The storage that holds the checkpoints.</param>
internal sealed class CheckpointFolder(CheckpointStorage storage)
{
    /// <summary>The name of the checkpoint folder in a run directory.</summary>
    public const string InRunDirectory = RunFiles.CheckpointFolder;

    /// <summary>The prefix of the files and folders that hold the progress of cross-validation folds.</summary>
    public const string FoldPrefix = "fold-";

    private const string Prefix = "step-";
    private const string LatestFile = "latest";

    // Marker files in a checkpoint's folder; writing the step again removes them.
    private const string AttemptsMarker = "attempts";
    private const string SupersededMarker = "superseded";
    private const string FinishedMarker = "finished";
    private const int MaxMarkerBytes = 64;

    // If this many jobs resume from a checkpoint and crash before they save another, that checkpoint may be the cause, and is skipped.
    private const int MaxAttempts = 2;

    private CheckpointRetention? retention;

    /// <summary>The storage that holds the checkpoints.</summary>
    public CheckpointStorage Storage => storage;

    /// <summary>The steps that have a folder, latest first; some may be incomplete.</summary>
    public IReadOnlyList<long> Steps() => [.. storage.Folders().Select(StepOf).OfType<long>().OrderDescending()];

    /// <summary>The steps whose index was written, even if files were damaged since; latest first.</summary>
    public IEnumerable<long> CompletedSteps() => Steps().Where(IsCompleted);

    public bool IsCompleted(long step) => storage.Files(NameOf(step)).ContainsKey(CheckpointIndex.FileName);

    public bool IsSuperseded(long step) => storage.Files(NameOf(step)).ContainsKey(SupersededMarker);

    /// <summary>Returns the last completed step, and a superseded one only if there is no other; null if there is none.</summary>
    public long? FindLatestStep() =>
        CompletedSteps().Where(step => !IsSuperseded(step)).Concat(CompletedSteps()).Cast<long?>().FirstOrDefault();

    /// <summary>The name of a checkpoint's folder.</summary>
    public static string NameOf(long step) => string.Create(CultureInfo.InvariantCulture, $"{Prefix}{step:D8}");

    /// <summary>The inverse of <see cref="NameOf"/>; null for any other name.</summary>
    public static long? StepOf(string name) =>
        name.StartsWith(Prefix, StringComparison.Ordinal)
        && long.TryParse(name.AsSpan(Prefix.Length), NumberStyles.None, CultureInfo.InvariantCulture, out long step) && NameOf(step) == name
            ? step
            : null;

    /// <inheritdoc cref="Read(string)"/>
    public CheckpointIndex Read(long step) => Read(NameOf(step));

    /// <summary>Reads a checkpoint's index, and checks that every file has the recorded length. Tensor values are not read.</summary>
    /// <exception cref="InvalidDataException">The checkpoint is incomplete or damaged; the message names the file.</exception>
    public CheckpointIndex Read(string folder)
    {
        string name = $"{storage.Name}/{folder}", path = $"{name}/{CheckpointIndex.FileName}";
        IReadOnlyDictionary<string, long> files = storage.Files(folder);
        if (!files.TryGetValue(CheckpointIndex.FileName, out long length))
        {
            throw new InvalidDataException(files.Count == 0
                ? $"there is no checkpoint {name}"
                : $"{name} is an incomplete checkpoint: it has no {CheckpointIndex.FileName}, which is written last");
        }

        if (length == 0) throw new InvalidDataException($"{path} is empty or a broken link: the checkpoint is damaged");
        if (length > CheckpointIndex.MaxBytes)
        {
            throw new InvalidDataException($"{path} has {length} bytes, and the limit is {CheckpointIndex.MaxBytes}: it is damaged");
        }

        CheckpointIndex index = CheckpointIndex.Read(storage.ReadAll(folder, CheckpointIndex.FileName, length), path);
        if (StepOf(folder) is { } step && step != index.Step)
        {
            throw new InvalidDataException($"{name} holds the checkpoint of step {index.Step}: rename the folder to {NameOf(index.Step)}");
        }

        foreach ((string file, long expected) in index.Files)
        {
            if (files.TryGetValue(file, out long actual) && actual == expected) continue;
            string problem = actual == 0 ? "is missing or empty" : $"has {actual} bytes";
            throw new InvalidDataException($"{name}/{file} {problem}, but was written with {expected} bytes: the checkpoint is damaged");
        }

        return index;
    }

    /// <summary>Finds the latest intact checkpoint.</summary>
    /// <param name="onSkipped">Receives the reason for each later checkpoint that is skipped.</param>
    /// <param name="below">The exclusive upper bound of the steps to consider.</param>
    /// <returns>Null if there is none.</returns>
    public CheckpointIndex? FindLatestIntact(Action<string> onSkipped, long below = long.MaxValue)
    {
        CheckpointIndex? crashProne = null;
        CheckpointIndex? nonFinite = null;
        // A checkpoint that a crash left without its index is not worth a warning.
        foreach (long step in CompletedSteps().Where(step => step < below && !IsSuperseded(step)))
        {
            try
            {
                CheckpointIndex index = Read(step);
                if (index.IsNonFinite)
                {
                    if (nonFinite is null) onSkipped($"{storage.Name}/{NameOf(step)} has weights that are NaN or infinite");
                    nonFinite ??= index;
                    continue;
                }

                if (ReadCrashCount(step) < MaxAttempts) return index;
                crashProne ??= index;
                onSkipped($"{storage.Name}/{NameOf(step)} is skipped: the last {MaxAttempts} jobs that resumed from it crashed");
            }
            catch (InvalidDataException error) when (!StoredFormat.IsNewer(error))
            {
                onSkipped(error.Message);
            }
        }

        // A checkpoint that was skipped for crashes or for its weights is still better than starting from step 0.
        return crashProne ?? nonFinite;
    }

    /// <summary>Tells whether a step has an intact checkpoint that belongs to the current run.</summary>
    public bool IsUsable(long step) => TryRead(step) is not null && !IsSuperseded(step);

    /// <summary>Returns whether there is a checkpoint, or any progress of cross-validation folds.</summary>
    public bool HasWork() => CompletedSteps().Any() || HasFolds();

    /// <summary>Returns whether there is any progress of cross-validation folds, which only an unfinished job leaves.</summary>
    public bool HasFolds() =>
        storage.Folders().Concat(storage.Files("").Keys).Any(static name => name.StartsWith(FoldPrefix, StringComparison.Ordinal));

    /// <summary>Returns whether there are checkpoints, and all of them are automatic.</summary>
    public bool AreAllAutomatic()
    {
        long[] steps = [.. CompletedSteps()];
        return steps.Length > 0 && steps.All(step => TryRead(step) is { IsAutomatic: true });
    }

    /// <summary>Returns whether a new run may replace the checkpoints: all are automatic, and the latest ends a finished run.</summary>
    /// <param name="replacesOptional">Whether an unfinished run counts too, if its latest checkpoint is optional.</param>
    public bool AreReplaceable(bool replacesOptional)
    {
        if (!AreAllAutomatic()) return false;
        if (FindLatestIntact(static _ => { }) is not { } latest) return true;
        return (replacesOptional && latest.IsOptional) || IsFinished(latest.Step);
    }

    /// <summary>Returns the last step of an earlier run that a new job must not overwrite; 0 if there is none.</summary>
    /// <inheritdoc cref="AreReplaceable" path="/param"/>
    public long FindProtectedStep(bool replacesOptional)
    {
        long last = CompletedSteps().FirstOrDefault();
        return last > 0 && AreReplaceable(replacesOptional) ? 0 : last;
    }

    /// <summary>Refuses storage that has no checkpoints only because it is one folder level off.</summary>
    /// <exception cref="InvalidDataException">The checkpoints are one level above or below; the message names the right folder.</exception>
    public void CheckFolderLevel()
    {
        if (CompletedSteps().Any()) return;
        string name = storage.Name.TrimEnd('/', Path.DirectorySeparatorChar);
        string? parent = storage is FolderStorage && Path.GetFileName(name) == InRunDirectory ? Path.GetDirectoryName(name) : null;
        if (IsCheckpoint(storage)) throw CreateSingleCheckpointError(name);
        if (parent is not null && IsCheckpoint(new FolderStorage(parent))) throw CreateSingleCheckpointError(parent);

        string child = $"{name}/{InRunDirectory}";
        bool isBelow = storage is FolderStorage ? HasCheckpoints(child) : storage.Files(InRunDirectory).ContainsKey(LatestFile);
        if (isBelow) throw CreateWrongLevelError(child);
        if (parent is not null && HasCheckpoints(parent)) throw CreateWrongLevelError(parent);

        static InvalidDataException CreateSingleCheckpointError(string path) =>
            new($"{path} is a single checkpoint, not a folder of checkpoints: pass it as --resume-from (CheckpointOptions.ResumeFrom)");

        InvalidDataException CreateWrongLevelError(string right) =>
            new($"{name} has no checkpoints, but {right} does: use that as the checkpoint directory");

        static bool HasCheckpoints(string path) => new CheckpointFolder(new FolderStorage(path)).CompletedSteps().Any();

        static bool IsCheckpoint(CheckpointStorage location)
        {
            IReadOnlyDictionary<string, long> files = location.Files("");
            return files.ContainsKey(CheckpointIndex.FileName)
                && files.Keys.Any(static file => file.StartsWith("part-", StringComparison.Ordinal));
        }
    }

    /// <summary>Writes one rank's file of a checkpoint.</summary>
    public void WritePart(long step, string file, Stream content)
    {
        // If the step's folder is a symbolic link, the checkpoint replaces the link, and leaves its target alone.
        storage.Unlink(NameOf(step));
        storage.Write(NameOf(step), file, content);
    }

    /// <summary>Completes a checkpoint whose parts are written, and deletes the files of an earlier one of the same step.</summary>
    /// <param name="index">The checkpoint's index.</param>
    /// <param name="hasConcurrentWriters">Whether other processes may be writing the same step, whose files must then stay.</param>
    public void Commit(CheckpointIndex index, bool hasConcurrentWriters = false)
    {
        string folder = NameOf(index.Step);
        if (index.IsNonFinite && TryRead(index.Step) is { IsNonFinite: false })
        {
            throw new IOException("its weights are NaN or infinite, and it would replace a finite checkpoint of the same step");
        }

        // A concurrent writer that has written its index has finished, so its files are safe to delete.
        IEnumerable<string> replaced = hasConcurrentWriters ? TryRead(index.Step)?.Files.Keys ?? [] : [];
        storage.Write(folder, CheckpointIndex.FileName, new MemoryStream(index.Write()));
        IEnumerable<string> candidates =
            hasConcurrentWriters ? [AttemptsMarker, SupersededMarker, FinishedMarker, .. replaced] : storage.Files(folder).Keys;
        storage.Delete(folder, [.. candidates.Where(file => file != CheckpointIndex.FileName && !index.Files.ContainsKey(file))]);
        storage.Write("", LatestFile, new MemoryStream(Encoding.UTF8.GetBytes($"{folder}\n")));
    }

    /// <summary>Writes every rank's file and the index from this one process.</summary>
    /// <param name="baseIndex">The index without files and tensors.</param>
    /// <param name="partsByRank">The tensor shards and copies for each rank's file.</param>
    /// <param name="valueOf">Returns the values of a part, by rank and position in that rank's list.</param>
    /// <param name="hasConcurrentWriters">Whether other processes may be writing the same step. The last index then wins.</param>
    public CheckpointIndex WriteAll(
        CheckpointIndex baseIndex, IReadOnlyList<PartMetadata>[] partsByRank, Func<int, int, Tensor> valueOf,
        bool hasConcurrentWriters = false)
    {
        CheckpointPlan plan = CheckpointPlan.Create(partsByRank);
        var files = new List<WrittenFile>();
        foreach (int rank in Enumerable.Range(0, plan.Ranks))
        {
            using var stagedFile = new StagedFile(plan.ListSlices(rank));
            stagedFile.CopyValues(part => valueOf(rank, part));
            WritePart(baseIndex.Step, plan.FileOf(rank), stagedFile.Open());
            if (stagedFile.HasNonFiniteWeights(mustBeFinite: null)) baseIndex = baseIndex with { IsNonFinite = true };
            files.Add(new WrittenFile(stagedFile.Length, stagedFile.ComputeChecksums()));
        }

        CheckpointIndex index = plan.BuildIndex(baseIndex, files);
        Commit(index, hasConcurrentWriters);
        return index;
    }

    /// <summary>Deletes the checkpoints that a newly completed one makes unnecessary, and reports the new one.</summary>
    public void RotateAndReport(CheckpointIndex index, CheckpointOptions options)
    {
        TrainingInstruments.RecordCheckpoint();
        if (index.IsNonFinite) options.Warn($"the weights in the checkpoint of step {index.Step} are NaN or infinite");
        try
        {
            retention ??= new(this, options);
            retention.Apply(index);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            options.Warn($"the checkpoint of step {index.Step} is complete, but older ones could not be deleted: {error.Message}");
        }

        options.Completed?.Invoke(index);
    }

    /// <summary>Deletes the files of a checkpoint that has failed, which would otherwise keep a full disk full.</summary>
    public void Discard(long step, IEnumerable<string> files)
    {
        try
        {
            if (storage.IsLink(NameOf(step))) return;
            storage.Delete(NameOf(step), [.. files.Except(TryRead(step)?.Files.Keys ?? [])]);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The failure has been reported, and rotation deletes the files later.
        }
    }

    public void Delete(long step)
    {
        storage.Unlink(NameOf(step));
        // The index goes first, so that a crash cannot leave something that looks complete.
        storage.Delete(NameOf(step), [CheckpointIndex.FileName]);
        storage.Delete(NameOf(step), [.. storage.Files(NameOf(step)).Keys]);
    }

    /// <summary>Deletes the automatic checkpoints that a rollback or a new run has superseded.</summary>
    public void DeleteSuperseded()
    {
        foreach (long step in Steps().Where(step => IsSuperseded(step) && TryRead(step) is { IsAutomatic: true })) Delete(step);
    }

    /// <summary>Deletes the checkpoints of a run that has ended, the latest last.</summary>
    public void DeleteAll()
    {
        foreach (long step in Steps().Order()) Delete(step);
        HostCopies.DeleteAllExcept(storage, retainedSteps: []);
        new RollbackLog(storage).Clear();
    }

    /// <summary>Records on the latest checkpoint, if there is one, that its run has ended with a model.</summary>
    public void MarkFinished()
    {
        if (FindLatestIntact(static _ => { }) is { } latest) WriteMarker(latest.Step, FinishedMarker, "\n");
    }

    /// <summary>Returns whether the run has ended with a model, and this is its last checkpoint.</summary>
    public bool IsFinished(long step) => storage.Files(NameOf(step)).ContainsKey(FinishedMarker);

    /// <summary>Marks a checkpoint with damaged values as superseded, until its step is written again.</summary>
    public void Supersede(long step) => WriteMarker(step, SupersededMarker, "damaged\n");

    /// <summary>Records that a job has crashed after resuming from a checkpoint.</summary>
    public void CountCrash(long step) => WriteMarker(step, AttemptsMarker, $"{ReadCrashCount(step) + 1}");

    /// <summary>Records that the job which resumed from a checkpoint ended without a crash.</summary>
    public void ClearCrashes(long step) => DeleteMarker(step, AttemptsMarker);

    /// <summary>Makes a checkpoint the latest for <see cref="FindLatestIntact"/>, by superseding the later ones.</summary>
    /// <returns>The later steps.</returns>
    public long[] RollBackTo(long step)
    {
        long[] later = [.. CompletedSteps().Where(candidate => candidate > step && !IsSuperseded(candidate)).Order()];
        // The marker names the rollback's first and last step, which tell it apart from other rollbacks.
        foreach (long candidate in later) WriteMarker(candidate, SupersededMarker, $"{NameOf(step)}\n{NameOf(later[^1])}\n");
        ReviveEarlierSteps(step);
        foreach (string marker in (string[])[SupersededMarker, FinishedMarker, AttemptsMarker]) DeleteMarker(step, marker);
        return later;
    }

    /// <summary>Returns a checkpoint's index; null if the checkpoint is incomplete or damaged.</summary>
    public CheckpointIndex? TryRead(long step)
    {
        try
        {
            return Read(step);
        }
        catch (InvalidDataException)
        {
            return null;
        }
    }

    /// <summary>
    /// If an earlier rollback has superseded this step, also revives the steps before it that the same rollback superseded. They are this
    /// step's history, which rotation would otherwise delete. For example, after a rollback from 400 to 100, a return to 300 revives 200.
    /// </summary>
    private void ReviveEarlierSteps(long step)
    {
        string cause = ReadMarker(step, SupersededMarker);
        bool wasRolledBack = cause.StartsWith(Prefix, StringComparison.Ordinal);
        if (!wasRolledBack) return;
        foreach (long earlier in Steps().Where(candidate => candidate < step && ReadMarker(candidate, SupersededMarker) == cause))
        {
            DeleteMarker(earlier, SupersededMarker);
        }
    }

    private int ReadCrashCount(long step) =>
        int.TryParse(ReadMarker(step, AttemptsMarker), CultureInfo.InvariantCulture, out int count) ? count : 0;

    /// <summary>Returns the content of a marker file; empty if there is none.</summary>
    private string ReadMarker(long step, string marker)
    {
        if (!storage.Files(NameOf(step)).TryGetValue(marker, out long length) || length == 0) return "";
        return Encoding.UTF8.GetString(storage.ReadAll(NameOf(step), marker, Math.Min(length, MaxMarkerBytes)));
    }

    private void WriteMarker(long step, string marker, string content)
    {
        // Rotation may have deleted the checkpoint that a job resumed from.
        if (storage.IsLink(NameOf(step)) || !IsCompleted(step)) return;
        try
        {
            storage.Write(NameOf(step), marker, new MemoryStream(Encoding.UTF8.GetBytes(content)));
        }
        catch (UnauthorizedAccessException)
        {
            // A write-protected checkpoint can still be resumed from.
        }
    }

    private void DeleteMarker(long step, string marker)
    {
        if (!storage.IsLink(NameOf(step)) && storage.Files(NameOf(step)).ContainsKey(marker)) storage.Delete(NameOf(step), [marker]);
    }
}
