using System.Runtime.ExceptionServices;
using System.Text.RegularExpressions;
using Skein.Core.Platform;
using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs.RemoteRuns;

/// <summary>A bucket's prefix and a private temporary directory for copies of its objects, under the same names. Not thread-safe.</summary>
internal sealed partial class RunMirror : IDisposable
{
    // A read ends with its object.
    private const long WholeObject = 1L << 42;

    private readonly string temporary;

    /// <exception cref="UsageException">The URL or the endpoint is invalid.</exception>
    public RunMirror(string url, string? endpoint)
    {
        (Url, Storage) = (url, CheckpointLocation.Open(url, endpoint).AsBucket!);
        temporary = System.IO.Directory.CreateTempSubdirectory("skein-run-").FullName;
        // Dashboards and plots name a run after its directory.
        string name = url[(url.LastIndexOf('/') + 1)..];
        Directory = System.IO.Directory.CreateDirectory(Path.Combine(temporary, IsSafe(name) ? name : "run")).FullName;
        RunUrl.Add(Directory, url);
    }

    public string Url { get; }

    public Bucket Storage { get; }

    public string Directory { get; }

    /// <summary>Returns whether a file name is that of a run's settings, metrics, logs or traces, as opposed to a model or data.</summary>
    public static bool IsRecord(string name) => name is RunFiles.Configuration or RunFiles.Job or RunFiles.Summary or RunFiles.Metrics
        or RunFiles.Membership or RunFiles.CheckpointLog or RunFiles.Faults or RunFiles.Trace or RunFiles.Ledger or StoredFormat.MarkerName
        or RunFiles.PreviousJob or RunFiles.PreviousSummary or RunFiles.PreviousLedger or RunFiles.Folds or RunFiles.Choices
        or RunFiles.Status || OfProcess().IsMatch(name);

    /// <summary>Returns whether a key can be a file in the directory; keys may contain <c>..</c> and the like.</summary>
    public static bool IsSafe(string key) => key.Split('/').All(
        static part => part is not ("" or "." or "..") && part.Length < 200 && part.IndexOfAny(Path.GetInvalidFileNameChars()) < 0);

    /// <summary>Lists one level of the prefix.</summary>
    /// <param name="folder">Empty, or a path that ends with a slash.</param>
    /// <exception cref="UsageException">The bucket does not exist.</exception>
    public BucketListing List(string folder)
    {
        BucketListing found = Usage.Refusing(static error => error is FileNotFoundException, () => Storage.ListFolder(folder));
        return found with { Files = [.. found.Files.Where(static file => IsSafe(file.Key))] };
    }

    /// <summary>Downloads an object into a directory, atomically and with the object's time, by which readers tell a live run.</summary>
    public static void Download(Bucket storage, BucketFile file, string directory)
    {
        string path = Path.Combine(directory, file.Key), partial = $"{path}.{Random.Shared.NextInt64()}.tmp";
        System.IO.Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        try
        {
            // Not the listed version or length: a running job keeps replacing its objects.
            using (Stream content = file.Length == 0 ? Stream.Null : storage.OpenRead("", file.Key, 0, WholeObject))
            using (FileStream copy = File.Create(partial))
            {
                content.CopyTo(copy);
            }

            File.SetLastWriteTimeUtc(partial, file.Modified);
            new LogTail(storage, file.Key).DownloadTo(partial);
            SystemFiles.Current.Replace(partial, path);
        }
        finally
        {
            File.Delete(partial);
        }
    }

    /// <exception cref="IOException">An object cannot be read, or they do not fit on the disk.</exception>
    public void Download(IReadOnlyCollection<BucketFile> files)
    {
        (long needed, long free) = (files.Sum(static file => file.Length), SystemFiles.Current.FreeBytes(temporary));
        if (needed > free)
        {
            throw new IOException(
                $"{Url} needs {needed:N0} bytes in {Path.GetTempPath()}, which has {free:N0}: set TMPDIR to a larger disk");
        }

        ForEach(files, file => Download(Storage, file, Directory));
    }

    /// <summary>Makes several requests at once, and throws the first failure.</summary>
    public static void ForEach<T>(IEnumerable<T> items, Action<T> request)
    {
        try
        {
            Parallel.ForEach(items, new ParallelOptions { MaxDegreeOfParallelism = 4 }, request);
        }
        catch (AggregateException errors)
        {
            ExceptionDispatchInfo.Throw(errors.InnerExceptions[0]);
        }
    }

    /// <summary>Deletes the directory. Later messages still show its URL.</summary>
    public void Dispose()
    {
        try
        {
            SystemFiles.Current.DiscardDirectory(temporary);
        }
        catch (IOException)
        {
            // A process that is exiting may still be writing there.
        }
    }

    [GeneratedRegex(@"^(rank-\d+\.(log|recorder|trace|stacks|metrics\.jsonl)|server-\d+\.log)$")]
    private static partial Regex OfProcess();
}
