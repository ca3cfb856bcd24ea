using System.Diagnostics;
using Skein.Training.Checkpointing.Buckets;
using Skein.Workloads.Trained.Checkpoints;

namespace Skein.Jobs.RemoteRuns;

/// <summary>
/// A temporary local copy of part of a run directory in a bucket, for code that reads paths. Disposing it deletes the copy.
/// </summary>
internal sealed class RunCopy : IDisposable
{
    // As deep as the dashboard looks, and few enough requests for a prefix that turns out to hold a dataset.
    private const int Depth = 3, MaxFolders = 500;

    private static readonly TimeSpan Interval = TimeSpan.FromSeconds(2);

    private readonly RunMirror mirror;

    // Null for a model, which is downloaded as a whole.
    private readonly Func<RunMirror, IEnumerable<BucketFile>>? select;
    private readonly ManualResetEventSlim disposed = new();
    private readonly Lock gate = new();
    private Dictionary<string, string> versions = [];

    private RunCopy(string url, string? endpoint, string name, Func<RunMirror, IEnumerable<BucketFile>>? select)
    {
        (mirror, this.select) = (new RunMirror(url, endpoint), select);
        Path = System.IO.Path.Combine(mirror.Directory, name);
        try
        {
            Refresh();
        }
        catch
        {
            Dispose();
            throw;
        }
    }

    /// <summary>The local path that corresponds to the URL.</summary>
    public string Path { get; }

    /// <summary>Downloads the settings, metrics, logs and traces of a run, or of the runs up to three levels below a prefix.</summary>
    /// <param name="url">An <c>s3://</c>, <c>az://</c> or <c>abfss://</c> URL.</param>
    /// <param name="endpoint">The URL of an S3-compatible service; null for <c>AWS_ENDPOINT_URL</c>, or else Amazon S3.</param>
    /// <exception cref="UsageException">The URL is invalid, or the bucket does not exist.</exception>
    /// <exception cref="IOException">The objects cannot be read, or do not fit into the temporary folder.</exception>
    public static RunCopy OfRecords(string url, string? endpoint = null) => new(Checked(url), endpoint, "", Records);

    /// <summary>Downloads the model of a run directory, a model folder, a network's checkpoint or an <c>.onnx</c> file.</summary>
    /// <inheritdoc cref="OfRecords"/>
    public static RunCopy OfModel(string url, string? endpoint = null)
    {
        url = Checked(url);
        int slash = url.LastIndexOf('/');
        (string parent, string name) = (url[..slash], url[(slash + 1)..]);
        bool hasParent = !parent.EndsWith('/');
        if (hasParent && name.EndsWith(".onnx", StringComparison.OrdinalIgnoreCase))
        {
            // A large model has its weights beside it, under a longer name.
            return new(
                parent, endpoint, name, mirror => mirror.List("").Files.Where(file => file.Key.StartsWith(name, StringComparison.Ordinal)));
        }

        if (hasParent && CheckpointFolder.StepOf(name) is not null)
        {
            // Only the weights are read, straight into the cache, so there is nothing to mirror.
            string folder = Usage.OfData(() => CheckpointModel.Find(CheckpointLocation.Source(url, endpoint)));
            return new(parent, endpoint, folder, static _ => []);
        }

        return hasParent && name == RunFiles.ModelFolder ? new(parent, endpoint, name, null) : new(url, endpoint, "", null);
    }

    /// <summary>Keeps the copy up to date in the background until it is disposed, at most every two seconds.</summary>
    /// <param name="failed">Receives the reason when updates begin to fail; they are tried again.</param>
    public void Follow(Action<string> failed) => new Thread(() =>
    {
        bool isFailing = false;
        for (TimeSpan pause = Interval; !disposed.Wait(pause);)
        {
            long start = Stopwatch.GetTimestamp();
            try
            {
                Refresh();
                isFailing = false;
            }
            catch (Exception error) when (error is IOException or UsageException)
            {
                if (!isFailing && !disposed.IsSet) failed($"{mirror.Url} cannot be refreshed: {error.Message}");
                isFailing = true;
            }

            pause = Interval + Stopwatch.GetElapsedTime(start);
        }
    })
    { IsBackground = true, Name = "skein run download" }.Start();

    /// <inheritdoc/>
    public void Dispose()
    {
        disposed.Set();
        // A refresh that is stuck in retries must not delay the exit.
        bool isIdle = gate.TryEnter(Interval);
        mirror.Dispose();
        if (isIdle) gate.Exit();
    }

    /// <summary>Downloads one object.</summary>
    /// <inheritdoc cref="OfRecords"/>
    internal static RunCopy OfFile(string url, string? endpoint)
    {
        int slash = url.LastIndexOf('/');
        string name = url[(slash + 1)..];
        return new(Checked(url[..slash]), endpoint, name, mirror => mirror.List("").Files.Where(file => file.Key == name));
    }

    private static string Checked(string url) => RunUrl.Of(url) ?? throw new UsageException($"expected {BucketService.Forms}");

    private static IEnumerable<BucketFile> Records(RunMirror mirror)
    {
        var folders = new Queue<string>([""]);
        for (int listed = 0; listed < MaxFolders && folders.TryDequeue(out string? folder); listed++)
        {
            BucketListing found = mirror.List(folder);
            BucketFile[] records = [.. found.Files.Where(file => RunMirror.IsRecord(file.Key[folder.Length..]))];
            foreach (BucketFile file in records) yield return file;
            if (records.Length > 0 || folder.Count('/') == Depth) continue;
            foreach (string below in found.Folders) folders.Enqueue(below);
        }
    }

    private void Refresh()
    {
        lock (gate)
        {
            if (disposed.IsSet) return;
            if (select is null)
            {
                ModelDownload.Run(mirror);
                return;
            }

            BucketFile[] files = [.. select(mirror)];
            ILookup<bool, BucketFile> changed = files.Where(file => versions.GetValueOrDefault(file.Key) != file.Version)
                .ToLookup(static file => System.IO.Path.GetFileName(file.Key) == RunFiles.Summary);
            foreach (string gone in versions.Keys.Except(files.Select(static file => file.Key)))
            {
                File.Delete(System.IO.Path.Combine(mirror.Directory, gone));
            }

            foreach (BucketFile file in files.Except(changed[false]).Where(static file => LogTail.AppliesTo(file.Key, file.Length)))
            {
                new LogTail(mirror.Storage, file.Key).DownloadTo(System.IO.Path.Combine(mirror.Directory, file.Key));
            }

            // Readers stop looking at a run once it has a summary.
            mirror.Download([.. changed[false]]);
            mirror.Download([.. changed[true]]);
            versions = files.ToDictionary(static file => file.Key, static file => file.Version);
        }
    }
}
