using System.Buffers;
using Skein.Data.Images.Cases;
using Skein.Data.Migrations;

namespace Skein.Data.Images.Streamed;

/// <summary>Decodes this rank's images of one split of a streamed set, when they are needed. Thread-safe.</summary>
/// <param name="images">The images, all labeled.</param>
/// <param name="shape">The model's input.</param>
/// <param name="classes">The class of each label.</param>
/// <param name="access">How the images are read.</param>
/// <param name="keepsPixels">Whether to keep each image once it is decoded.</param>
internal sealed class StreamedSplit(
    ImageShare images, ImageShape shape, Dictionary<string, int> classes, ImageAccess access, bool keepsPixels)
{
    // A long run of damaged images would otherwise take quadratic time.
    private const int FarthestStandIn = 8;

    private const string Remedy = "restore it and pass --resume, or start a new run";

    private readonly byte[]?[]? kept = keepsPixels ? new byte[]?[images.Local.Length] : null;

    public ImageShare Images => images;

    /// <summary>Reads the blocks of an epoch; null if each image is read by itself.</summary>
    public ShuffleBuffer? Buffer { get; init; }

    /// <summary>Is told of damaged images, for which an intact neighbor in their part then stands in; null if they are errors.</summary>
    public DamagedImages? Damaged { get; init; }

    /// <summary>Tells the <see cref="Buffer"/> the blocks of a window, unless their pixels are kept.</summary>
    public void Expect((int First, int Count)[] blocks) => Buffer?.Expect(blocks.Where(block => !IsKept(block.First, block.Count)));

    /// <summary>Writes the pixels and the classes of some images that this rank owns, one after another.</summary>
    /// <exception cref="InvalidDataException">An image is damaged, and no other stands in.</exception>
    /// <exception cref="IOException">An image has changed, or cannot be read any more.</exception>
    public void Read(long[] samples, Span<byte> pixels, long[] labels)
    {
        int[] positions = Array.ConvertAll(samples, sample => (int)(sample - images.First));
        byte[] decoded = ArrayPool<byte>.Shared.Rent(pixels.Length);
        bool mayWait = positions.Any(at => kept?[at] is null && Buffer?.Expects(at) != true);
        if (mayWait) access.ForEach(samples.Length, ReadOne);
        else ImageShares.InParallel(samples.Length, ReadOne);
        decoded.AsSpan(0, pixels.Length).CopyTo(pixels);
        ArrayPool<byte>.Shared.Return(decoded);

        void ReadOne(int i)
        {
            int shown = DecodeOrReplace(positions[i], decoded.AsSpan(i * shape.Length, shape.Length));
            labels[i] = classes[images.Local[shown].Label!];
        }
    }

    /// <summary>Decodes all images, and returns the split without the damaged ones, which a notice counts. Collective.</summary>
    /// <exception cref="InvalidDataException">An image is damaged, and such images are not to be skipped.</exception>
    public StreamedSplit Verify(bool skipsDamaged, List<Notice> notices)
    {
        var isDamaged = new bool[images.Local.Length];
        images.Owners.Together(() => access.ForEach(isDamaged.Length, Check));
        (ImageShare damaged, ImageShare intact) = images.Divide(at => isDamaged[at]);
        if (damaged.Count == 0) return this;
        notices.Add(UnusedFiles.DescribeBad(damaged.Count, damaged.FindFirstPath()));
        var rest = new StreamedSplit(intact, shape, classes, access, keepsPixels);
        kept?.Where((_, at) => !isDamaged[at]).ToArray().CopyTo(rest.kept!, 0);
        return rest;

        void Check(int at)
        {
            if (TryDecode(at, new byte[shape.Length]) is not { } cause) return;
            if (!skipsDamaged) throw images.Local[at].ToEntry().Undecodable(cause);
            isDamaged[at] = true;
        }
    }

    private bool IsKept(int first, int count)
    {
        if (kept is null) return false;
        int start = (int)Math.Clamp(first - images.First, 0, kept.Length);
        int end = (int)Math.Clamp(first + count - images.First, 0, kept.Length);
        return Array.IndexOf(kept, null, start, end - start) < 0;
    }

    /// <summary>Returns the position of the decoded image. A part has one owner, so the choice does not depend on the ranks.</summary>
    private int DecodeOrReplace(int at, Span<byte> pixels)
    {
        if (TryDecode(at, pixels) is not { } cause) return at;
        IndexedImage image = images.Local[at];
        if (Damaged is null) throw DamagedImages.Explain(image, cause);
        Damaged.Add(image, cause);
        foreach (int direction in (ReadOnlySpan<int>)[1, -1])
        {
            for (int distance = 1; distance <= FarthestStandIn; distance++)
            {
                int other = at + (direction * distance);
                if (images.Local.ElementAtOrDefault(other)?.Part != image.Part) break;
                if (TryDecode(other, pixels) is null) return other;
            }
        }

        // A blank image stands in if the neighbors are damaged too.
        pixels.Clear();
        return at;
    }

    /// <summary>Returns the reason if the image is damaged, and otherwise null.</summary>
    private Exception? TryDecode(int at, Span<byte> pixels)
    {
        if (kept?[at] is { } known)
        {
            known.CopyTo(pixels);
            return null;
        }

        IndexedImage image = images.Local[at];
        byte[]? encoded = image.WasReadable ? ReadUnchanged(at) : null;
        try
        {
            encoded ??= image.Read();
            if (!access.ReadsScans) ReleasedScanSkipping.Refuse(encoded);
            if (access.RefusesNewCodecs) ReleasedCodecSkipping.Refuse(image.ToEntry(encoded.ToArray));
            ImageDecoder.Decode(encoded, shape, pixels);
        }
        catch (Exception error) when (ImageEntry.IsDamage(error))
        {
            return error;
        }

        kept?[at] = pixels.ToArray();
        return null;
    }

    // A storage error is not damage. With a stand-in, a run would silently differ from one without the fault.
    private byte[] ReadUnchanged(int at)
    {
        IndexedImage image = images.Local[at];
        byte[] encoded;
        try
        {
            encoded = Buffer?.Take(at) ?? image.Read();
        }
        catch (Exception error) when (ImageEntry.IsDamage(error))
        {
            throw new IOException($"{image.FindPath()} cannot be read any more: {error.Message.TrimEnd('.')}; {Remedy}", error);
        }

        if (!ImagePart.Matches(image, encoded)) throw new IOException($"{image.FindPath()} has changed since the job started: {Remedy}");
        return encoded;
    }
}
