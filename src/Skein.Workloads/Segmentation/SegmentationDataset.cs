using System.Buffers;
using System.Numerics;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Data.Images;
using Skein.Data.Segmentation;
using Skein.Training.LibTorch;
using Skein.Workloads.Images;
using Skein.Workloads.Recovery;

namespace Skein.Workloads.Segmentation;

/// <summary>
/// One patch of each slice, as standardized batches [n, channels, height, width] with the classes [n, height, width]. In training, the
/// patch depends only on the seed, the epoch and the sample. Otherwise it lies around the slice's objects. Owns its store.
/// </summary>
/// <param name="store">The slices.</param>
/// <param name="augmentation">The changes in training.</param>
/// <param name="patchSide">The longest side of a patch; by default, a patch is the whole slice.</param>
/// <param name="owners">The ranks, if each decodes only a range of the slices; otherwise null.</param>
internal sealed class SegmentationDataset(
    SliceStore store, ImageAugmentation augmentation = ImageAugmentation.None, int patchSide = int.MaxValue, ReadingGroup? owners = null)
    : Dataset<(Tensor Features, Tensor Labels)>, IMovableRows, IDisposable
{
    // This share of the training patches is moved onto an object of the same volume, or small ones would hardly be seen.
    private const double FocusedShare = 0.4;

    // A batch of fewer values is ready before other threads have started.
    private const int ParallelValues = 1 << 18;

    private readonly ImageShape patch = CutPatch(store.Spec, patchSide);

    public SliceStore Store => store;

    public override int Count => store.Count;

    internal override RowPartition? RowPartition { get; } = owners is null ? null : Divide(store.Count, owners);

    private long? EpochSeed { get; init; }

    /// <summary>Returns the shape of the patches.</summary>
    public static ImageShape CutPatch(SegmenterSpec spec, int side) =>
        spec.Stack with { Height = Math.Min(side, spec.Stack.Height), Width = Math.Min(side, spec.Stack.Width) };

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        using var scope = NewDisposeScope();
        Tensor features = empty([samples.Length, patch.Height, patch.Width, patch.Channels], float32);
        Tensor masks = empty([samples.Length, patch.Height, patch.Width], uint8);
        ReadBatch(samples.ToArray(), features, masks);
        // Convolutions on a CPU are faster with the channels last.
        return scope.MoveToOuter(PinnedMemory.Upload(features, device).permute(0, 3, 1, 2), PinnedMemory.Upload(masks, device));
    }

    // Every rank has all files, and a patch may come from any slice of its volume. A borrower therefore decodes the volume itself.
    (Tensor Features, Tensor Labels) IMovableRows.Gather(ReadOnlySpan<long> samples, IBorrowedRows borrowed, Device device) =>
        Gather(samples, device);

    int IMovableRows.MeasureRow() => 1;

    byte[] IMovableRows.ReadRows(long[] rows) => new byte[rows.Length];

    public void Dispose() => store.Dispose();

    protected internal override Dataset<(Tensor Features, Tensor Labels)> ForEpoch(long seed, int epoch) =>
        new SegmentationDataset(store, augmentation, patchSide, owners) { EpochSeed = new SplitMix64(seed, ~epoch).Next(int.MaxValue) };

    // Every rank's range then has its share of each batch.
    internal override EpochOrder? Shuffle(long seed, int epoch) =>
        IsLarge ? BlockShuffle.Even(Count, rowBytes: int.MaxValue, seed, epoch) : null;

    private static RowPartition Divide(int count, ReadingGroup ranks) =>
        RowPartition.OfOwners(Enumerable.Range(0, count).Select(slice => (int)((long)slice * ranks.Size / count)), ranks.Rank, ranks.Size);

    /// <summary>Returns the place of the marked pixel at a quantile of all, as fractions of the sides; null if there is none.</summary>
    private static Vector2? FindMarked(ReadOnlySpan<byte> mask, ImageShape shape, double quantile)
    {
        int marked = mask.Length - mask.Count((byte)0) - mask.Count(MaskClasses.Ignored);
        if (marked == 0) return null;
        int at = -1;
        for (int found = 0; found <= quantile * marked; found++) at += 1 + mask[(at + 1)..].IndexOfAnyExcept<byte>(0, MaskClasses.Ignored);
        (int y, int x) = Math.DivRem(at, shape.Width);
        return new Vector2(x, y) / SliceView.SizeOf(shape);
    }

    private void ReadBatch(long[] samples, Tensor features, Tensor masks)
    {
        // This decodes new volumes one by one, because each takes much memory.
        foreach (long sample in samples) store.ListMarked(store.Locate(sample).Image);
        if (features.numel() >= ParallelValues) ImageShares.InParallel(samples.Length, ReadAt);
        else for (int i = 0; i < samples.Length; i++) ReadAt(i);

        void ReadAt(int i)
        {
            int area = patch.Height * patch.Width;
            Span<float> values = MemoryMarshal.Cast<byte, float>(features.bytes).Slice(i * patch.Length, patch.Length);
            Read(samples[i], values, masks.bytes.Slice(i * area, area));
        }
    }

    private void Read(long sample, Span<float> values, Span<byte> classes)
    {
        (int image, int slice) = store.Locate(sample);
        var random = new SplitMix64(EpochSeed ?? 0, sample);
        ReadOnlySpan<int> marked = store.ListMarked(image);
        bool isFocused = EpochSeed is not null && !marked.IsEmpty && random.NextDouble() < FocusedShare;
        if (isFocused && !marked.Contains(slice)) slice = marked[random.Next(marked.Length)];

        ImageShape whole = store.MeasureStack(image);
        byte[] pixels = ArrayPool<byte>.Shared.Rent(SliceView.MeasureBuffer(whole));
        byte[] mask = ArrayPool<byte>.Shared.Rent(store.MeasureMask(image).Length);
        ImageShape maskShape = store.Read(image, slice, pixels, mask);
        Vector2 middle =
            patch == whole ? default : ChooseMiddle(whole, mask.AsSpan(0, maskShape.Length), maskShape, isFocused, ref random);
        var view = SliceView.Around(middle, whole, patch);
        bool augments = EpochSeed is not null && augmentation != ImageAugmentation.None;
        // At a known spacing, lengths locate a structure whose landmark has been cropped away. Zooming would blur them.
        bool hasSpacing = store.Spec.Grid.Spacing is not null;
        if (augments) view = view.Distort(mayMirror: augmentation == ImageAugmentation.Flip, mayZoom: !hasSpacing, ref random);
        view.WritePixels(pixels, store.Spec.Input, values);
        if (augments) Lighting.Change(values, patch, ref random);
        view.WriteClasses(mask, maskShape, classes);
        // Without a spacing, a cropped image is enlarged instead of padded.
        if (augments && hasSpacing) RandomCrop.Apply(values, classes, patch, ref random);
        ArrayPool<byte>.Shared.Return(mask);
        ArrayPool<byte>.Shared.Return(pixels);
    }

    private Vector2 ChooseMiddle(ImageShape whole, ReadOnlySpan<byte> mask, ImageShape shape, bool isFocused, ref SplitMix64 random)
    {
        Vector2 size = SliceView.SizeOf(whole);
        var half = new Vector2(0.5f);
        if (EpochSeed is null) return size * (FindMarked(mask, shape, quantile: 0.5) ?? half);
        var anywhere = new Vector2((float)random.NextDouble(), (float)random.NextDouble());
        if (!isFocused) return size * anywhere;
        Vector2 offset = (anywhere - half) * SliceView.SizeOf(patch) / 2;
        return (size * (FindMarked(mask, shape, random.NextDouble()) ?? half)) + offset;
    }
}
