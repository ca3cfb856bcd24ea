using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Skein.Core.Numerics;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Preprocessing.Splitting;
using Skein.Jobs.Migrations;

namespace Skein.Jobs.Workers;

/// <summary>
/// Keeps the work of folds beside a job's checkpoints: a folder with a running fold's checkpoint, and a file with a finished fold's result.
/// Their names contain a hash of the options and the data, so a resumed job finds only its own work, and none of it blocks another job.
/// </summary>
/// <remarks>
/// A signal or a failure saves each running fold as it would the final fit, and keeps the finished folds. Until the model is stored,
/// <c>fold-K-HASH/</c> holds a running fold's checkpoint, <c>fold-K-HASH.json</c> a finished fold's result, and <c>fold-K-HASH.resolved</c>
/// the job's resolved values.
/// </remarks>
/// <param name="job">The job.</param>
/// <param name="run">Its run directory.</param>
/// <param name="key">That hash.</param>
internal sealed class FoldStore(PreparedJob job, string run, string key)
{
    private const string Prefix = CheckpointFolder.FoldPrefix;
    private const int KeyLength = 16;

    private readonly CheckpointOptions saving = job.Checkpoints.ToOptions(run, job);
    private readonly DateTimeOffset opened = job.Checkpoints.Clock.GetUtcNow();

    public string Key => key;

    /// <summary>Whether the job was asked to resume its run.</summary>
    public bool Resumes => saving.Resume || job.Checkpoints.Continues(run);

    /// <summary>Whether the job saves without a request by now, and so stores each result at once.</summary>
    public bool IsPeriodic => saving.IsPeriodic || saving.Clock.GetUtcNow() - opened >= saving.Interval;

    /// <summary>Whether a fold has resumed from its checkpoint.</summary>
    public bool HasResumedCheckpoint { get; private set; }

    /// <summary>Opens a job's store. Stored work keeps its key. Collective.</summary>
    public static FoldStore Open(PreparedJob job, string run, ReadingGroup ranks)
    {
        byte[] data = DescribeData(job);
        foreach (string options in ReleasedOptions.DescribeFolds(job.Spec))
        {
            var released = new FoldStore(job, run, ComputeKey(options, data));
            bool isStored = released.Resumes && released.HasWork();
            if (ranks.Concat(isStored).Contains(true)) return released;
        }

        return new(job, run, ComputeKey(DescribeOptions(job.Spec), data));
    }

    /// <summary>Returns the options that decide what the folds learn, without those that a resume takes from the run.</summary>
    public static string DescribeOptions(JobSpec spec) =>
        string.Join('\n', JobChanges.Describe(spec.ToRepeatable(), Effect.Result, static option => option.Declared.IsKeptByRun).Values);

    /// <summary>Returns the decisions that this host has beside a fold's checkpoint; none for a fold that has not saved.</summary>
    public RunDecisions OpenDecisions(int fold)
    {
        var decisions = new RunDecisions { OfJob = job.Decisions };
        Usage.OfData(() => StoredDecisions.Read(decisions, OpenFolder(NameOf(fold))));
        return decisions;
    }

    /// <summary>Returns the checkpoint options of one fold, which saves as often as its job does.</summary>
    public CheckpointOptions OpenCheckpoints(int fold, RunDecisions decisions) => saving with
    {
        Storage = OpenFolder(NameOf(fold)),
        Resume = true,
        ResumeFrom = null,
        Keep = 2,
        KeepEvery = null,
        IsAutomatic = false,
        IsIntervalOptional = false,
        SavesLastStep = false,
        UsesLock = false,
        Job = null,
        Completed = _ => Try("the job's files, decisions and resolved values could not be recorded", () =>
        {
            StoredDecisions.Write(decisions, OpenFolder(NameOf(fold)));
            RecordJob(fold);
        }),
        Resumed = result =>
        {
            if (result.Step is null) return;
            HasResumedCheckpoint = true;
            Messages.Inform($"{result}");
        },
    };

    /// <summary>Returns the stored results by fold. A file that is absent or damaged only costs time.</summary>
    public Dictionary<int, FoldResult> ReadResults(int count)
    {
        OutOfFold? ofRun = ReadFoldsOfRun();
        var results = new Dictionary<int, FoldResult>();
        for (int fold = 0; fold < count; fold++)
        {
            FoldResult? result = ofRun?.Key == key ? ofRun.Folds?.ElementAtOrDefault(fold) ?? ofRun.RandomFit : null;
            result ??= TryRead<FoldResult>(() => ReadFile($"{NameOf(fold)}.json"));
            if (result is { Predictions: not null, Truth: not null }) results[fold] = result;
        }

        return results;
    }

    /// <summary>Stores a fold's result in place of its checkpoint. Returns false, after a warning, if the storage fails.</summary>
    public bool WriteResult(int fold, FoldResult result) => Try($"the result of fold {fold + 1} could not be saved", () =>
    {
        string file = $"{NameOf(fold)}.json";
        if (saving.Storage.Files("").ContainsKey(file)) return;
        saving.Storage.Write("", file, new MemoryStream(JsonSerializer.SerializeToUtf8Bytes(result, RunWriter.Json)));
        RecordJob(fold);
        try
        {
            DeleteFolder(NameOf(fold));
        }
        catch (IOException)
        {
            // Another rank on this disk deletes the same folder. The result is stored, and the job's end removes any rest.
        }
    });

    /// <summary>Deletes the work of this job's folds, and of any earlier job's if <paramref name="ofAllJobs"/>.</summary>
    public void Delete(bool ofAllJobs) => Delete(name => ofAllJobs || IsOfThisJob(name));

    /// <summary>Deletes the work of earlier jobs' folds, and returns whether there was any.</summary>
    public bool DeleteOthers() => Delete(name => !IsOfThisJob(name));

    private bool IsOfThisJob(string name) => name.Contains(key[..KeyLength], StringComparison.Ordinal);

    private bool Delete(Func<string, bool> selects)
    {
        bool hasWork = false;
        Try("the checkpoints of the folds could not be deleted", () =>
        {
            string[] folders = [.. saving.Storage.Folders().Where(IsChosen)];
            string[] files = [.. saving.Storage.Files("").Keys.Where(IsChosen)];
            hasWork = folders.Length + files.Length > 0;
            foreach (string folder in folders) DeleteFolder(folder);
            if (files.Length > 0) saving.Storage.Delete("", files);
            if (!new CheckpointFolder(saving.Storage).HasWork()) DataListing.Forget(saving.Storage);
            StoredDecisions.ForgetIfUnused(saving.Storage);
        });
        return hasWork;

        bool IsChosen(string name) => name.StartsWith(Prefix, StringComparison.Ordinal) && selects(name);
    }

    private static string ComputeKey(string options, byte[] data) =>
        Convert.ToHexStringLower(SHA256.HashData([.. Encoding.UTF8.GetBytes(options), .. data]));

    private static byte[] DescribeData(PreparedJob job)
    {
        TrainingData data = job.Data.Splits!;
        string rows = data.Train.Checksum is { } checksum ? $"{checksum}" : DataVersion.Of(job.Spec.Workload!);
        // These options change what the folds learn, so results without them must not match.
        string training = FoldFit.NeedsAllWorkers(job) ? job.Strategy.Name : "";
        if (job.Spec.QuantizationAware) training += "quantized";
        if (job.Data.Options.Leak is { } leak) training += $"{leak.Group}\n{leak.Time}";

        using var keys = new MemoryStream();
        keys.Write(Encoding.UTF8.GetBytes(rows + training));
        RowKeys local = data.Split!.TrainingKeys();
        if (local.IsLarge) keys.Write(BitConverter.GetBytes(Hash(local, data.Train.Owned.First)));
        else local.Write(keys);
        return keys.ToArray();
    }

    private bool HasWork()
    {
        try
        {
            IEnumerable<string> names = saving.Storage.Folders().Concat(saving.Storage.Files("").Keys);
            return names.Any(IsOfThisJob) || ReadFoldsOfRun()?.Key == key;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // Work that cannot be read only costs time.
            return false;
        }
    }

    private OutOfFold? ReadFoldsOfRun() => job.Checkpoints.Continues(run)
        ? TryRead<OutOfFold>(() => BoundedFile.ReadAllBytes(Path.Combine(run, RunFiles.Folds), Array.MaxLength))
        : null;

    private void RecordJob(int fold)
    {
        StoredDecisions.Record(job, saving.Storage);
        DataListing.Record(saving.Storage);
        ResumedRun.WriteBesideFolds(job, saving.Storage, NameOf(fold));
    }

    // The same on any number of ranks. The rows' checksum covers the labels.
    private static ulong Hash(RowKeys local, int first)
    {
        ulong hash = 0;
        for (int row = 0; row < local.Count; row++)
        {
            ulong unit = SplitMix64.Hash(((ulong)(first + row) << 32) | (uint)(local.Units?[row] ?? 0));
            hash ^= SplitMix64.Hash(unit + BitConverter.DoubleToUInt64Bits(local.Times?[row] ?? 0));
        }

        return local.Group.Concat(hash).Aggregate(static (all, one) => all ^ one);
    }

    private static T? TryRead<T>(Func<byte[]?> read)
        where T : class
    {
        try
        {
            return read() is { } json ? JsonSerializer.Deserialize<T>(json, RunWriter.Json) : null;
        }
        catch (Exception error) when (error is IOException or JsonException or InvalidDataException or UnauthorizedAccessException)
        {
            return null;
        }
    }

    private static bool Try(string failure, Action change)
    {
        try
        {
            change();
            return true;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Messages.Warn(NoticeCode.Storage, $"{failure}: {error.Message}");
            return false;
        }
    }

    private string NameOf(int fold) => $"{Prefix}{fold + 1}-{key[..KeyLength]}";

    private CheckpointStorage OpenFolder(string folder) =>
        CheckpointLocation.Open($"{saving.Storage.Name}/{folder}", job.Spec.S3Endpoint);

    private byte[]? ReadFile(string file)
    {
        long length = saving.Storage.Files("").GetValueOrDefault(file);
        return length == 0 || length > Array.MaxLength ? null : saving.Storage.ReadAll("", file, length);
    }

    private void DeleteFolder(string folder)
    {
        CheckpointStorage checkpoints = OpenFolder(folder);
        new CheckpointFolder(checkpoints).DeleteAll();
        checkpoints.Delete("", [.. checkpoints.Files("").Keys]);
    }
}
