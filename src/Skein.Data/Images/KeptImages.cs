namespace Skein.Data.Images;

/// <summary>
/// The images that an elastic worker has decoded. After a change of workers they pass to their new owners, so that only the images of lost
/// workers are decoded again. Not thread-safe.
/// </summary>
internal sealed class KeptImages : KeptData
{
    private readonly Dictionary<(int Position, string Path, ImageShape Shape), ScannedImage> owned = [];

    /// <summary>Returns the decoded images that this rank owns now, by their position in a list; null for the others. Collective.</summary>
    public ScannedImage?[] Redistribute(IReadOnlyList<ImageEntry> images, ImageShape shape, ReadingGroup group)
    {
        ScannedImage?[] held = [.. images.Select((image, at) => owned.GetValueOrDefault((at, image.Path, shape)))];
        if (group.Size == 1) return held;
        ILookup<int, int> byOwner = Enumerable.Range(0, held.Length).Where(at => held[at] is not null).ToLookup(at => images[at].Owner);
        int[][] leaving = [.. Enumerable.Range(0, group.Size).Select(rank => rank == group.Rank ? [] : byOwner[rank].ToArray())];
        Header[][] headers = group.Exchange(Array.ConvertAll(leaving, positions => Array.ConvertAll(positions, Describe)));
        byte[][] pixels = group.Exchange(Array.ConvertAll(leaving, JoinPixels));

        var own = new ScannedImage?[held.Length];
        foreach (int at in byOwner[group.Rank]) own[at] = held[at];
        for (int sender = 0; sender < group.Size; sender++)
        {
            ReadOnlySpan<byte> rest = pixels[sender];
            foreach ((int at, int bytes, ImageStatistics statistics) in headers[sender])
            {
                own[at] = new(images[at], bytes == 0 ? null : rest[..bytes].ToArray(), statistics);
                rest = rest[bytes..];
            }
        }

        return own;

        Header Describe(int at) => new(at, held[at]!.Pixels?.Length ?? 0, held[at]!.Statistics);

        byte[] JoinPixels(int[] positions) => [.. positions.SelectMany(at => held[at]!.Pixels ?? [])];
    }

    /// <summary>Keeps the image at a position of a list if this rank owns it, and otherwise forgets it.</summary>
    public void Update(int position, ScannedImage image, ImageShape shape, ReadingGroup group)
    {
        var key = (position, image.Entry.Path, shape);
        if (image.Entry.Owner == group.Rank) owned[key] = image;
        else owned.Remove(key);
    }

    public override void Dispose() => owned.Clear();

    private readonly record struct Header(int Position, int Bytes, ImageStatistics Statistics);
}
