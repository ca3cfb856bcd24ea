using System.Runtime.CompilerServices;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Segmentation;

/// <summary>The classes of a segmenter, and their values in masks. The first is the background.</summary>
/// <param name="Labels">The names of the classes.</param>
/// <param name="Values">Their gray values or colors, in the form of <see cref="MaskLabels"/>.</param>
internal sealed record MaskClasses(IReadOnlyList<string> Labels, int[] Values)
{
    /// <summary>The index of a pixel that is neither learned nor scored.</summary>
    public const byte Ignored = byte.MaxValue;

    public const int Max = Ignored;

    /// <summary>For two classes, the gray value from which a pixel belongs to the brighter one; null if values must be exact.</summary>
    public int? Threshold { get; init; }

    /// <summary>The value of unlabeled pixels, or null.</summary>
    public int? IgnoredValue { get; init; }

    public int Count => Values.Length;

    public static bool IsColor(int value) => (value & MaskLabels.Color) != 0;

    /// <summary>Returns a value as people write it: <c>255</c> or <c>#ff0000</c>.</summary>
    public static string Format(int value) => IsColor(value) ? $"#{value & ~MaskLabels.Color:x6}" : $"{value}";

    /// <summary>Returns the index of a value's class, <see cref="Ignored"/>, or -1 if it is unknown.</summary>
    public int FindIndex(int value)
    {
        if (value == IgnoredValue) return Ignored;
        if (Threshold is not null && value <= byte.MaxValue) value = value >= Threshold ? byte.MaxValue : 0;
        return Array.IndexOf(Values, value);
    }

    /// <summary>Converts one slice of a mask to the indices of its classes. An error names the file that has the value.</summary>
    /// <exception cref="InvalidDataException">A value is unknown.</exception>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Encode(ReadOnlySpan<MaskRun> runs, Span<byte> indices, Func<int, string> findFile)
    {
        // A threshold would empty a mask of zeros and ones.
        bool isBinary = Threshold is not null;
        foreach (MaskRun run in runs) isBinary &= run.Value <= 1;
        foreach ((int value, int length) in runs)
        {
            int index = FindIndex(isBinary ? byte.MaxValue * value : value);
            if (index < 0)
            {
                throw new InvalidDataException(
                    $"the mask {findFile(value)} has the value {Format(value)}, but the model's classes have "
                    + $"{NameLookup.List(Array.ConvertAll(Values, Format))}: save it with those values");
            }

            indices[..length].Fill((byte)index);
            indices = indices[length..];
        }
    }

    /// <summary>Converts the indices of classes to the values of a mask.</summary>
    public int[] Decode(ReadOnlySpan<byte> indices)
    {
        var values = new int[indices.Length];
        for (int at = 0; at < values.Length; at++) values[at] = Values[indices[at]];
        return values;
    }
}
