using System.Security.Cryptography;
using System.Text;
using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Workloads.Trained.Checkpoints;

/// <summary>
/// The models of checkpoints in the user's cache. Each entry is laid out like a run directory, and its path depends only on its checkpoint,
/// so a job's workers and its later attempts find the same one. The latest entries stay, and so do those in use. Thread-safe.
/// </summary>
internal static class AssembledModels
{
    private const int KeptModels = 3;
    private const int HashLength = 16;

    // An entry is in use while a process has this file open. Its time is that of the last use.
    private const string LeaseFile = "in-use";

    // Readers get only a path, so a process keeps its latest leases until it exits.
    private static readonly OrderedDictionary<string, FileStream> Leases = [];

    private static DirectoryInfo Root => new(UserCache.PathOf("checkpoint-models"));

    /// <summary>Returns the model folder of a checkpoint.</summary>
    /// <param name="checkpoint">Its path or URL.</param>
    /// <param name="index">Its index, which has the checksums of its tensors.</param>
    /// <param name="assemble">Fills a new entry. The model folder must appear last, and atomically.</param>
    public static string GetOrAdd(string checkpoint, byte[] index, Action<string> assemble)
    {
        string entry = Path.Combine(Root.FullName, PrefixOf(checkpoint) + Hash(index));
        // The workers of a host take turns, so only the first one assembles.
        using IDisposable? turn = new DataCache(Root.FullName).Reserve(entry);
        bool isNew = !IsComplete(entry);
        // A killed process may have left half of the weights.
        if (isNew && Directory.Exists(entry)) Delete(entry);
        Directory.CreateDirectory(entry);
        Lease(entry);
        if (isNew)
        {
            assemble(entry);
            Evict();
        }

        return Path.Combine(entry, ModelFolder.Name);
    }

    /// <summary>Returns the model folder that was last used for a checkpoint that no longer exists; null if there is none.</summary>
    public static string? FindLast(string checkpoint)
    {
        if (ListLatestFirst(PrefixOf(checkpoint)).FirstOrDefault(IsComplete) is not { } entry) return null;
        string folder = Path.Combine(entry, ModelFolder.Name);
        bool isFirstUse = Lease(entry);
        if (isFirstUse) NoticeLog.Raise(NoticeCode.PreviousModel, $"{checkpoint} no longer exists, so its earlier copy {folder} is used");
        return folder;
    }

    private static string Hash(byte[] content) => Convert.ToHexStringLower(SHA256.HashData(content))[..HashLength];

    private static string PrefixOf(string checkpoint) => $"{Hash(Encoding.UTF8.GetBytes(checkpoint))}-";

    private static bool IsComplete(string entry) => File.Exists(Path.Combine(entry, ModelFolder.Name, ModelFolder.DescriptionFile));

    private static string[] ListLatestFirst(string prefix)
    {
        string[] entries = Root.Exists ? Directory.GetDirectories(Root.FullName, $"{prefix}*") : [];
        return [.. entries.OrderByDescending(static entry => File.GetLastWriteTimeUtc(Path.Combine(entry, LeaseFile)))];
    }

    /// <summary>Marks an entry as in use, and returns whether this process had not done so yet.</summary>
    private static bool Lease(string entry)
    {
        string path = Path.Combine(entry, LeaseFile);
        var lease = new FileStream(path, FileMode.OpenOrCreate, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete);
        File.SetLastWriteTimeUtc(path, DateTime.UtcNow);
        lock (Leases)
        {
            bool wasLeased = Release(entry);
            Leases.Add(entry, lease);
            if (Leases.Count > KeptModels) Release(Leases.GetAt(0).Key);
            return !wasLeased;
        }
    }

    private static bool Release(string entry)
    {
        lock (Leases)
        {
            if (!Leases.Remove(entry, out FileStream? lease)) return false;
            lease.Dispose();
            return true;
        }
    }

    private static void Evict()
    {
        string[] entries = ListLatestFirst("");
        foreach (string entry in entries.Except(entries.Where(IsComplete).Take(KeptModels)))
        {
            try
            {
                if (!IsInUse(entry)) Delete(entry);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException)
            {
                // Another process is evicting it too.
            }
        }
    }

    private static bool IsInUse(string entry)
    {
        using FileStream? exclusive = FileLock.TryTake(Path.Combine(entry, LeaseFile));
        return exclusive is null;
    }

    private static void Delete(string entry)
    {
        Release(entry);
        // The description goes first, so that a crash cannot leave something that looks complete.
        if (IsComplete(entry)) File.Delete(Path.Combine(entry, ModelFolder.Name, ModelFolder.DescriptionFile));
        SystemFiles.Current.DiscardDirectory(entry);
    }
}
