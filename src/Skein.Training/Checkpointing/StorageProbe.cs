using System.Globalization;

namespace Skein.Training.Checkpointing;

/// <summary>Finds out whether all hosts of a job see the same checkpoint folder. Equal paths do not show that.</summary>
internal static class StorageProbe
{
    /// <summary>Returns whether every rank can read a file that the first has written. Collective; it leaves no file behind.</summary>
    /// <param name="storage">The checkpoints' storage.</param>
    /// <param name="groups">The process groups of the ranks that train together.</param>
    public static bool IsShared(CheckpointStorage storage, ProcessGroup[] groups)
    {
        if (storage.AsBucket is not null || !groups.Any(static group => group.Communicator.SpansHosts)) return true;
        (int rank, IReadOnlyList<Guid> names) = ValueCollectives.AllGather(groups, Guid.NewGuid());
        string folder = $"probe-{names[0]:N}";
        string localFile = rank.ToString(CultureInfo.InvariantCulture);

        // Every rank writes and none lists, because NFS answers both listings and known misses from its cache.
        bool hasWritten = Succeeds(() => storage.Write(folder, localFile, new MemoryStream([1])));
        bool hasFirstWritten = ValueCollectives.AllGather(groups, hasWritten).Values[0];
        // A folder that cannot be written is reported by the lock, or by the first checkpoint.
        bool seesFirstFile = !hasFirstWritten || Succeeds(() => storage.ReadAll(folder, "0", 1));
        bool isShared = !ValueCollectives.AllGather(groups, seesFirstFile).Values.Contains(false);

        Succeeds(() => storage.Delete(folder, [localFile]));
        // This gather is a barrier: if the job is refused next, every rank must already have deleted its probe.
        ValueCollectives.AllGather(groups, true);
        return isShared;
    }

    private static bool Succeeds(Action operation)
    {
        try
        {
            operation();
            return true;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            return false;
        }
    }
}

/// <summary>A sharded model cannot be saved or resumed, because the hosts do not share the checkpoint folder.</summary>
/// <param name="folder">The folder.</param>
internal sealed class UnsharedStorageException(string folder) : IOException(
    $"the hosts do not share the checkpoint folder {folder}, and no host holds the whole of a divided model: use a folder that all hosts "
    + "mount, or a bucket, as in --checkpoint-dir s3://BUCKET/PREFIX; to train without checkpoints, pass --checkpoint-interval off");
