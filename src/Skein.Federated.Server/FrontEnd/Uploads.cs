using System.Buffers;
using System.Collections.Concurrent;
using Skein.Core.Platform;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>
/// The parts that have come of updates under way. What is broken off waits in files that nobody counts on, as does what is too large for
/// thousands of devices at once. Thread-safe.
/// </summary>
/// <remarks>
/// If a proxy sends the parts of an update to different servers, the device sends the update again as a single request. A device stops with
/// an error if a proxy answers 413.
/// </remarks>
internal sealed class Uploads
{
    private const long LargestInMemory = 2 << 20;

    private readonly string folder;

    // The file of each client that has one, so that an update which comes in one go never asks the disk.
    private readonly ConcurrentDictionary<int, string> files = new();
    private readonly Lock claiming = new();

    public Uploads(string folder)
    {
        this.folder = folder;
        foreach (string path in Directory.Exists(folder) ? Directory.GetFiles(folder) : [])
        {
            if (int.TryParse(Path.GetFileName(path).Split('-')[0], out int client)) Claim(client, path);
        }
    }

    /// <summary>Returns how much there is.</summary>
    public long LengthOf(int client, Update update) =>
        files.ContainsKey(client) && new FileInfo(PathOf(client, update)) is { Exists: true } file ? file.Length : 0;

    /// <summary>Opens an update at its end.</summary>
    /// <exception cref="IOException">It is coming over another connection, or the disk is full.</exception>
    public Stream Open(int client, Update update)
    {
        string path = PathOf(client, update);
        Stream content = update.Bytes <= LargestInMemory
            ? new InMemory((int)update.Bytes, LengthOf(client, update) > 0 ? File.ReadAllBytes(path) : [], () => Claim(client, path))
            : new FileStream(Claim(client, path), FileMode.OpenOrCreate, FileAccess.ReadWrite, SystemFiles.Current.LockSharing);
        content.Position = content.Length;
        return content;
    }

    /// <summary>Returns all of an update, for as long as the stream is not disposed.</summary>
    public static async Task<ReadOnlyMemory<byte>> ContentOfAsync(Stream update)
    {
        if (update is MemoryStream memory) return memory.GetBuffer().AsMemory(0, (int)memory.Length);
        byte[] content = new byte[update.Length];
        update.Position = 0;
        await update.ReadExactlyAsync(content).ConfigureAwait(false);
        return content;
    }

    /// <summary>Deletes what there is; who has it open can go on reading.</summary>
    public void Delete(int client)
    {
        if (files.TryRemove(client, out string? path)) File.Delete(path);
    }

    /// <summary>Makes that file the client's only one, and returns it.</summary>
    private string Claim(int client, string path)
    {
        Directory.CreateDirectory(folder);
        lock (claiming)
        {
            if (files.GetValueOrDefault(client) != path) Delete(client);
            return files[client] = path;
        }
    }

    private string PathOf(int client, Update update) => Path.Combine(folder, $"{client}-{update.Round}-{update.Hash}");

    private sealed class InMemory : MemoryStream
    {
        private readonly Func<string> claimFile;

        public InMemory(int bytes, byte[] begun, Func<string> claimFile)
            : base(ArrayPool<byte>.Shared.Rent(bytes), 0, bytes, writable: true, publiclyVisible: true)
        {
            this.claimFile = claimFile;
            SetLength(0);
            Write(begun);
        }

        protected override void Dispose(bool disposing)
        {
            if (!CanRead) return;
            if (Length > 0 && Length < Capacity) File.WriteAllBytes(claimFile(), ToArray());
            base.Dispose(disposing);
            ArrayPool<byte>.Shared.Return(GetBuffer());
        }
    }
}
