using System.Security.Cryptography;
using Skein.Data.Preprocessing.Decisions;
using Skein.Jobs.Migrations;

namespace Skein.Jobs.Resolving;

/// <summary>
/// Keeps a job's <see cref="RunDecisions"/> beside its checkpoints, and passes them on to a job that resumes it and to the workers that
/// join it. A finished run leaves a copy in its directory, for the export.
/// </summary>
/// <remarks>
/// A job that finds no decisions for its options and rows makes its own. The checkpoint's checksum then shows whether it may resume.
/// </remarks>
internal static class StoredDecisions
{
    private const string FileName = RunDecisions.FileName, Model = "--model";

    /// <summary>Gives all ranks the same decisions, which are the stored ones if the job resumes a run. Collective.</summary>
    /// <exception cref="InvalidDataException">The file has a newer format.</exception>
    public static void Load(ValidatedJob job, ReadingGroup ranks)
    {
        RunDecisions decisions = job.Decisions;
        bool isRunning = decisions.Count > 0;
        // A fold gets its decisions from the store of the folds.
        if (decisions.OfJob is null)
        {
            // Functions prepare the data without a checkpoint, and their driver must decide as they do.
            bool reads = !isRunning && job is { Resumed: not null, Spec.Functions: null };
            ranks.Together(() => reads && Read(decisions, FindStorage(job)));
            SortedDictionary<string, string> options = DescribeOptions(job);
            if (!AreAlike(decisions.Options, options)) decisions.Clear();
            decisions.Options = options;
        }

        if (ranks.Size > 1) Share(decisions, isRunning, ranks);
    }

    /// <summary>Loads the file beside some checkpoints, and returns whether it could.</summary>
    /// <exception cref="InvalidDataException">The file has a newer format.</exception>
    public static bool Read(RunDecisions decisions, CheckpointStorage storage)
    {
        try
        {
            long length = storage.Files("").GetValueOrDefault(FileName);
            if (length is 0 or > RunDecisions.LargestFile) return false;
            decisions.Load(storage.ReadAll("", FileName, length), $"{storage.Name}/{FileName}");
            return true;
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException
            && !StoredFormat.IsNewer(error))
        {
            Messages.Warn(NoticeCode.Storage, $"the data is split and preprocessed again, because {error.Message}");
            return false;
        }
    }

    /// <summary>Stores a job's decisions beside its checkpoints, unless they are there already.</summary>
    public static void Record(ValidatedJob job, CheckpointStorage storage)
    {
        // Only the data has settled the default model.
        if (job.BaseChecksum is null) job.Decisions.Options = new Dictionary<string, string>(job.Decisions.Options) { [Model] = job.Model };
        Write(job.Decisions, storage);
    }

    /// <summary>Stores any decisions that have changed since the last call.</summary>
    public static void Write(RunDecisions decisions, CheckpointStorage storage)
    {
        if (decisions.Count == 0 || !decisions.HasChanged) return;
        decisions.HasChanged = false;
        try
        {
            storage.Write("", FileName, new MemoryStream(decisions.ToBytes()));
        }
        catch
        {
            decisions.HasChanged = true;
            throw;
        }
    }

    /// <summary>Replaces the copy in the run directory, which belongs to the model there.</summary>
    public static void WriteToRun(ValidatedJob job, string run)
    {
        string path = Path.Combine(run, FileName);
        if (job.Decisions.Count > 0) DurableFile.Write(path, file => file.Write(job.Decisions.ToBytes()));
        else File.Delete(path);
    }

    /// <summary>Removes the file once no checkpoint and no fold is left.</summary>
    public static void ForgetIfUnused(CheckpointStorage storage)
    {
        if (storage.Files("").ContainsKey(FileName) && !new CheckpointFolder(storage).HasWork()) storage.Delete("", [FileName]);
    }

    private static CheckpointStorage FindStorage(ValidatedJob job) =>
        job.Checkpoints.ResumeFrom?.Storage ?? job.Checkpoints.StorageOf(CheckpointSettings.RunOf(job.RunDirectory) ?? "");

    // Paths are left out, because the decisions have digests of the rows.
    private static SortedDictionary<string, string> DescribeOptions(ValidatedJob job)
    {
        JobSpec spec = job.Spec;
        SortedDictionary<string, string> options =
            JobChanges.Describe(spec, Effect.Rows, static option => option.NamesInput || option.Declared.IsKeptByRun);
        options["task"] = job.Task.Name;
        options["data-rules"] = $"{DataRules.Of(spec)}";
        if (job.BaseChecksum is { } checksum) options["base-checksum"] = checksum;
        else if (spec.Model is not null) options[Model] = spec.Model;
        // A table's preprocessing names its metric, with the threshold at which that is measured.
        if (spec.Metric is not null) options["--metric"] = FormattableString.Invariant($"{spec.Metric} {spec.Threshold}").Trim();
        return options;
    }

    // A job that names no model takes that of its run.
    private static bool AreAlike(IReadOnlyDictionary<string, string> earlier, SortedDictionary<string, string> current)
    {
        bool comparesModel = earlier.ContainsKey(Model) && current.ContainsKey(Model);
        IEnumerable<string> names = earlier.Keys.Union(current.Keys).Where(name => comparesModel || name != Model);
        return names.All(name => earlier.GetValueOrDefault(name) == current.GetValueOrDefault(name));
    }

    // Hosts may share no disk, and a rank that has trained knows more than any file.
    private static void Share(RunDecisions decisions, bool isRunning, ReadingGroup ranks)
    {
        byte[] local = decisions.Count == 0 ? [] : decisions.ToBytes();
        Offer[] offers = ranks.Concat(new Offer(isRunning, decisions.Count, BitConverter.ToUInt64(SHA256.HashData(local))));
        if (Array.TrueForAll(offers, offer => offer.Hash == offers[0].Hash)) return;
        int teller = offers.Index().MaxBy(static offer => (offer.Item.Entries > 0, offer.Item.IsRunning, offer.Item.Entries)).Index;
        byte[] shared = ranks.ConcatBytes(ranks.Rank == teller ? local : []);
        decisions.Load(shared, $"the {FileName} of rank {teller}");
    }

    private readonly record struct Offer(bool IsRunning, int Entries, ulong Hash);
}
