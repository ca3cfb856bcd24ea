using System.Text.Json;
using Skein.Jobs.Results;

namespace Skein.Jobs.Resolving;

/// <summary>
/// Passes the list of a job's files on to the workers that join it, and to a job that resumes it. The list lies beside the checkpoints
/// until the run has finished, after which a repeated command reads the files that it finds. A replay reads the run
/// directory's copy, and a function that of its driver.
/// </summary>
/// <remarks>A job has one listing, or under <c>--local-data</c> one for each rank.</remarks>
internal static class DataListing
{
    public const string FileName = "data-files.json";
    public const int LargestFile = 256 << 20;

    // A later one overrides an earlier one. Without a shared disk, a finished run may have left its list on a former rank 0.
    private enum Knowledge { Nothing, StoredListings, RunHasFinished, RunningListings }

    /// <summary>Fixes the files that this process will read. Collective.</summary>
    /// <param name="job">The job.</param>
    /// <param name="ranks">The ranks that prepare the data together.</param>
    /// <param name="mayResume">Whether the job may continue from a checkpoint.</param>
    public static void Pin(ValidatedJob job, ReadingGroup ranks, bool mayResume)
    {
        if (PinnedFiles.Current is not { } pins) return;
        Dictionary<string, string[]>[]? listings = null;
        if (!pins.IsEmpty) listings = [pins.Export()];
        else if ((job.DriverData?.Listing ?? ReadReplayed()) is { } given) listings = Parse(given);
        else if (mayResume) listings = Read(job);

        listings = Share(listings, ranks, hasFinished: job.Checkpoints.Resume && HasSummary(job), isRunning: !pins.IsEmpty);
        pins.Start(listings?.ElementAtOrDefault(job.Spec.LocalData ? ranks.Rank : 0));
    }

    /// <summary>Tells every rank the files of all hosts, because any survivor may write a checkpoint. Collective.</summary>
    public static void GatherLocalFiles(ReadingGroup ranks)
    {
        if (PinnedFiles.Current is { } pins) pins.OfAllRanks = ranks.AllGather(pins.ExportForStorage());
    }

    /// <summary>Stores the list beside the checkpoints, once.</summary>
    public static void Record(CheckpointStorage storage)
    {
        if (PinnedFiles.Current is not { IsEmpty: false, IsRecorded: false } pins) return;
        storage.Write("", FileName, new MemoryStream(Serialize()!));
        pins.IsRecorded = true;
    }

    /// <summary>Returns the content of the list's file; null if the job reads no folder or pattern.</summary>
    public static byte[]? Serialize()
    {
        if (PinnedFiles.Current is not { IsEmpty: false } pins) return null;
        Dictionary<string, string[]>[] listings = pins.OfAllRanks ?? [pins.ExportForStorage()];
        return JsonSerializer.SerializeToUtf8Bytes(listings);
    }

    /// <summary>Replaces the list in the run directory.</summary>
    public static void WriteToRun(ValidatedJob job, string run)
    {
        string path = Path.Combine(run, FileName);
        // A replay of --local-data reads the files of all hosts from one folder.
        if (!job.Spec.LocalData && Serialize() is { } content) DurableFile.Write(path, file => file.Write(content));
        else File.Delete(path);
    }

    /// <summary>Removes the list of a run that has finished.</summary>
    public static void Forget(CheckpointStorage storage)
    {
        if (PinnedFiles.Current is { IsEmpty: false } && storage.Files("").ContainsKey(FileName)) storage.Delete("", [FileName]);
    }

    private static Dictionary<string, string[]>[]? Share(
        Dictionary<string, string[]>[]? own, ReadingGroup ranks, bool hasFinished, bool isRunning)
    {
        Knowledge knowledge = Knowledge.Nothing;
        if (own is not null) knowledge = isRunning ? Knowledge.RunningListings : Knowledge.StoredListings;
        else if (hasFinished) knowledge = Knowledge.RunHasFinished;

        Knowledge[] all = ranks.Concat(knowledge);
        Knowledge best = all.Max();
        if (best is Knowledge.Nothing or Knowledge.RunHasFinished) return null;
        if (all.Min() == best) return own;
        int teller = Array.IndexOf(all, best);
        return ranks.AllGather(ranks.Rank == teller ? own : null)[teller];
    }

    private static byte[]? ReadReplayed()
    {
        if (Environment.GetEnvironmentVariable(ChoiceLog.FollowVariable) is not { Length: > 0 } run) return null;
        string path = Path.Combine(run, FileName);
        return File.Exists(path) ? BoundedFile.ReadAllBytes(path, LargestFile) : null;
    }

    private static Dictionary<string, string[]>[]? Parse(byte[] content)
    {
        try
        {
            return JsonSerializer.Deserialize<Dictionary<string, string[]>[]>(content);
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"the job's {FileName} is damaged: {error.Message}", error);
        }
    }

    private static bool HasSummary(ValidatedJob job) =>
        CheckpointSettings.RunOf(job.RunDirectory) is { } run && File.Exists(Path.Combine(run, RunFiles.Summary));

    private static Dictionary<string, string[]>[]? Read(ValidatedJob job)
    {
        string? run = CheckpointSettings.RunOf(job.RunDirectory);
        if (run is null && job.Checkpoints.Storage is null) return null;
        try
        {
            CheckpointStorage storage = job.Checkpoints.StorageOf(run ?? "");
            long length = storage.Files("").GetValueOrDefault(FileName);
            if (length is 0 or > LargestFile || !new CheckpointFolder(storage).HasWork()) return null;
            return Parse(storage.ReadAll("", FileName, length));
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            // The checkpoint's checksum still refuses other rows.
            return null;
        }
    }
}
