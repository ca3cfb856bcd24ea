using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs.Status;

/// <summary>Reads and replaces <c>status.json</c> in a local directory, or directly in a bucket. Thread-safe.</summary>
internal sealed class StatusStore(StatusPlace place)
{
    // Only the few processes that end a job write at the same time.
    private const int MaxConflicts = 5;

    private readonly Lazy<Bucket?> bucket = new(() => place.Url is { } url ? CheckpointLocation.Open(url, place.Endpoint).AsBucket : null);

    /// <summary>The run directory in a bucket; null for a local one.</summary>
    public Bucket? Bucket => bucket.Value;

    /// <summary>Replaces the status in one step. In a bucket, the write is conditional on the version that was read.</summary>
    /// <param name="change">Receives the stored status, or null, and returns the new one; null keeps it.</param>
    /// <param name="isPatient">Whether to wait out an outage, instead of failing after some seconds.</param>
    /// <exception cref="IOException">The status cannot be read or written.</exception>
    public void Update(Func<RunStatus?, RunStatus?> change, bool isPatient = false)
    {
        if (Bucket is not { } storage)
        {
            UpdateFile(change);
            return;
        }

        BucketTimeouts limits = isPatient ? storage.Timeouts : storage.Timeouts.Brief;
        for (int conflicts = 0; conflicts < MaxConflicts; conflicts++)
        {
            BucketFile? listed = storage.Find(RunFiles.Status, limits);
            RunStatus? stored = listed is null ? null : RunStatus.Parse(storage.Get(listed, limits));
            if (change(stored) is not { } status) return;
            if (storage.TryReplace(RunFiles.Status, status.Serialize(), listed?.Version, limits)) return;
        }

        throw new IOException($"other processes keep replacing {storage.Name}/{RunFiles.Status}");
    }

    /// <inheritdoc cref="Update"/>
    public RunStatus? Read(bool isPatient = false)
    {
        RunStatus? found = null;
        Update(Keep, isPatient);
        return found;

        RunStatus? Keep(RunStatus? stored)
        {
            found = stored;
            return null;
        }
    }

    private void UpdateFile(Func<RunStatus?, RunStatus?> change)
    {
        // Writing would create a directory that a refused job or the user has removed.
        if (!Directory.Exists(place.Directory)) return;
        string path = Path.Combine(place.Directory, RunFiles.Status);
        RunStatus? stored = File.Exists(path) ? RunStatus.Parse(BoundedFile.ReadAllBytes(path)) : null;
        if (change(stored) is { } status) DurableFile.Write(path, file => file.Write(status.Serialize()));
    }
}
