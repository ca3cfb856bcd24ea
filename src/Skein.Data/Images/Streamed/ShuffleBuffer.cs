namespace Skein.Data.Images.Streamed;

/// <summary>
/// Holds the encoded images of the blocks that an epoch is about to shuffle. A block is read in one go, when its first image is needed or,
/// past the cache, in the background. Each image leaves the buffer when it is taken. Thread-safe.
/// </summary>
/// <param name="images">The training images.</param>
/// <param name="blockImages">The images of a block, whose first index is a multiple of this.</param>
/// <param name="readsAhead">Whether to read blocks as soon as they are expected.</param>
internal sealed class ShuffleBuffer(ImageShare images, int blockImages, bool readsAhead)
{
    // The next window, the current one, and the one before, whose last steps may still be prefetching.
    private const int Windows = 3;

    private readonly Lock gate = new();
    private readonly Queue<Dictionary<long, Block>> windows = [];

    /// <summary>Adds a window of blocks, of which it reads the images that this rank owns.</summary>
    public void Expect(IEnumerable<(int First, int Count)> blocks)
    {
        Dictionary<long, Block> window = [];
        foreach ((int first, int count) in blocks)
        {
            int start = (int)Math.Clamp(first - images.First, 0, images.Local.Length);
            int end = (int)Math.Clamp(first + count - images.First, 0, images.Local.Length);
            if (end > start) window[first / blockImages] = new(start, new(() => Read(start, end)));
        }

        lock (gate)
        {
            if (windows.Count == Windows) windows.Dequeue();
            windows.Enqueue(window);
        }

        if (!readsAhead) return;
        Block[] expected = [.. window.Values];
        _ = ImageAccess.StartRequests(expected.Length, at => _ = expected[at].Encoded.Value);
    }

    /// <summary>Returns whether the block of one of this rank's images is expected.</summary>
    public bool Expects(int local) => Find(local) is not null;

    /// <summary>Returns the bytes of one of this rank's images; null if the caller has to read them.</summary>
    public byte[]? Take(int local) =>
        Find(local) is { } block ? Interlocked.Exchange(ref block.Encoded.Value[local - block.Start], null) : null;

    private Block? Find(int local)
    {
        long number = (images.First + local) / blockImages;
        Block? latest = null;
        lock (gate)
        {
            // A new epoch may expect a block that the previous one has just emptied.
            foreach (Dictionary<long, Block> window in windows) latest = window.GetValueOrDefault(number) ?? latest;
        }

        return latest;
    }

    private byte[]?[] Read(int start, int end)
    {
        var encoded = new byte[]?[end - start];
        try
        {
            for (int at = start; at < end;)
            {
                if (images.Local[at].IsSpooled)
                {
                    at++;
                    continue;
                }

                byte[][] run = images.Local[at].Part.ReadRun(images.Local.AsSpan(at..end));
                run.CopyTo(encoded, at - start);
                at += run.Length;
            }
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            // The remaining images are read one by one, which reports the error for the image that has it.
        }

        return encoded;
    }

    private sealed record Block(int Start, Lazy<byte[]?[]> Encoded);
}
