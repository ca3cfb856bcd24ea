using System.Runtime.CompilerServices;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>Sorts encoded rows into their splits, in the <see cref="RowFormat"/>. Not thread-safe.</summary>
internal sealed class RowPacker(TablePreprocessor preprocessor)
{
    private readonly int stride = new RowFormat(preprocessor).Stride;
    private float[] block = [];

    /// <summary>Returns the splits that a chunk may have rows of. A chunk of the test data has no held-out flags.</summary>
    public static int[] SplitsOf(bool[]? isHeldOut) => isHeldOut is null ? [2] : [0, 1];

    /// <summary>Returns a chunk's rows of one split, valid until the next call. Test rows of unknown classes are dropped.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public ReadOnlySpan<float> Pack(EncodedRows rows, bool[]? isHeldOut, int split)
    {
        Target target = preprocessor.Target;
        float[] features = rows.Features;
        double[] targets = rows.Targets;
        bool hasClasses = target.IsClassification;
        bool takesHeldOut = split == 1;
        int width = preprocessor.Width;
        int used = 0;
        if (block.Length < targets.Length * stride) block = new float[targets.Length * stride];
        for (int row = 0; row < targets.Length; row++)
        {
            if (isHeldOut is null ? hasClasses && targets[row] < 0 : isHeldOut[row] != takesHeldOut) continue;
            block[used] = hasClasses ? (float)targets[row] : target.Standardize(targets[row]);
            features.AsSpan(row * width, width).CopyTo(block.AsSpan(used + 1));
            used += stride;
            if (target.IsWeighted) block[used - 1] = rows.Weights?[row] ?? 1;
        }

        return block.AsSpan(0, used);
    }
}
