using System.Buffers;
using System.Numerics;
using System.Text.Json.Nodes;
using Skein.Preprocessing.Images;
using static Skein.Preprocessing.Images.RgbaPixels;

namespace Skein.Data.Images;

/// <summary>
/// The values of a scan or a 16-bit image that become black and white: fixed ones, as for CT, or each scan's own percentiles, as for MRI.
/// Immutable.
/// </summary>
public sealed record PixelRange
{
    internal const string Field = "pixel_range", WhiteLevelField = "white_level";

    private const string BytesSuffix = " 8-bit";

    internal PixelRange(double low, double high)
    {
        Low = low;
        High = high;
    }

    /// <summary>The value or percentile that becomes 0. Lower values are clipped.</summary>
    public double Low { get; }

    /// <summary>The value or percentile that becomes 255. Higher values are clipped.</summary>
    public double High { get; }

    /// <summary>Whether the bounds are percentiles of each scan, from 0 to 100.</summary>
    public bool IsRelative { get; private init; }

    /// <summary>The default for values without a unit. Clipping more would flatten small bright lesions.</summary>
    internal static PixelRange OwnPercentiles { get; } = new(0.1, 99.9) { IsRelative = true };

    /// <summary>Whether 8-bit images are mapped too. Otherwise they count as already mapped.</summary>
    internal bool IncludesBytes { get; init; }

    /// <summary>The value of <c>--pixel-range</c>.</summary>
    internal string Bounds => string.Format(CultureInfo.InvariantCulture, "{0}{2}:{1}{2}", Low, High, IsRelative ? "%" : "");

    /// <summary>Parses two values, such as <c>-160:240</c>, or two percentiles, such as <c>1%:99%</c>.</summary>
    /// <exception cref="ArgumentException">The text is neither, or the bounds do not rise.</exception>
    public static PixelRange Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        return TryParse(text) ?? throw new ArgumentException(DescribeInvalid("--pixel-range", text));
    }

    /// <summary>Maps values to pixels, as training does before it resizes an image. NaN becomes black.</summary>
    /// <param name="values">A whole image or volume, after its file's rescaling, in any order.</param>
    public byte[] ToPixels(ReadOnlySpan<float> values)
    {
        var pixels = new byte[values.Length];
        Map(values, pixels);
        return pixels;
    }

    /// <summary>Returns the text that <see cref="Parse"/> reads.</summary>
    public override string ToString() => IncludesBytes ? Bounds + BytesSuffix : Bounds;

    internal static PixelRange? TryParse(string text)
    {
        bool includesBytes = text.EndsWith(BytesSuffix, StringComparison.Ordinal);
        if (includesBytes) text = text[..^BytesSuffix.Length];
        if (text.Split(':', StringSplitOptions.TrimEntries) is not [var first, var second]) return null;
        bool isRelative = first.EndsWith('%');
        double low = ParseBound(first);
        double high = ParseBound(second);
        bool isWithinLimits = isRelative ? low >= 0 && high <= 100 : low >= float.MinValue && high <= float.MaxValue;
        if (!isWithinLimits || low >= high || second.EndsWith('%') != isRelative) return null;
        return new(low, high) { IsRelative = isRelative, IncludesBytes = includesBytes };

        static double ParseBound(string bound) =>
            double.TryParse(bound.TrimEnd('%'), NumberStyles.Float, CultureInfo.InvariantCulture, out double value) ? value : double.NaN;
    }

    internal static string DescribeInvalid(string name, string text) =>
        $"{name} is '{text}': write two rising values, such as -160:240, or percentiles of each scan, such as 1%:99%";

    /// <summary>Reads the range of a model's <c>preprocessing</c>, which may be only a white level; null if it has none.</summary>
    /// <exception cref="InvalidDataException">It is invalid.</exception>
    internal static PixelRange? FromJson(JsonObject? preprocessing)
    {
        string? text = preprocessing?[Field]?.ToString();
        if (text is null && preprocessing?[WhiteLevelField]?.ToString() is { } white and not "0") text = $"0:{white}";
        if (text is null) return null;
        return TryParse(text) ?? throw new InvalidDataException(DescribeInvalid($"the model's '{Field}'", text));
    }

    /// <summary>Returns the fixed range between two found percentiles; for a nearly uniform image, that between its extremes.</summary>
    internal static PixelRange Between(PercentileSearch found) =>
        found[0] < found[1] ? new(found[0], found[1]) : new(found.Minimum, found.Maximum);

    /// <inheritdoc cref="ToPixels"/>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    internal void Map(ReadOnlySpan<float> values, Span<byte> pixels)
    {
        PixelRange range = IsRelative ? Resolve(values) : this;
        double width = range.High - range.Low;
        for (int i = range.MapVectors(values, pixels); i < values.Length; i++)
        {
            double shade = (values[i] - range.Low) * byte.MaxValue / width;
            pixels[i] = shade > 0 ? (byte)Math.Min(byte.MaxValue, shade + 0.5) : byte.MinValue;
        }
    }

    /// <summary>Maps the colors of an 8-bit image in place.</summary>
    internal void MapColors(Span<byte> rgba)
    {
        int length = rgba.Length / Rgba * Rgb;
        float[] values = ArrayPool<float>.Shared.Rent(length);
        for (int i = 0; i < length; i++) values[i] = rgba[i + (i / Rgb)];
        MapToRgba(values.AsSpan(0, length), rgba);
        ArrayPool<float>.Shared.Return(values);
    }

    /// <summary>Maps an image with one or three values for each pixel.</summary>
    internal void MapToRgba(ReadOnlySpan<float> values, Span<byte> rgba)
    {
        byte[] shades = ArrayPool<byte>.Shared.Rent(values.Length);
        Map(values, shades);
        Expand(shades.AsSpan(0, values.Length), channels: values.Length / (rgba.Length / Rgba), rgba);
        ArrayPool<byte>.Shared.Return(shades);
    }

    /// <summary>Maps whole vectors with the arithmetic of <see cref="Map"/>, and returns the number of their values.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private int MapVectors(ReadOnlySpan<float> values, Span<byte> pixels)
    {
        int lanes = Vector<float>.Count;
        int done = 0;
        for (; done + Vector<byte>.Count <= values.Length; done += Vector<byte>.Count)
        {
            ReadOnlySpan<float> next = values[done..];
            Vector<ushort> first = Vector.Narrow(MapVector(next), MapVector(next[lanes..]));
            Vector<ushort> second = Vector.Narrow(MapVector(next[(2 * lanes)..]), MapVector(next[(3 * lanes)..]));
            Vector.Narrow(first, second).CopyTo(pixels[done..]);
        }

        return done;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private Vector<uint> MapVector(ReadOnlySpan<float> values)
    {
        Vector.Widen(new Vector<float>(values), out Vector<double> lower, out Vector<double> upper);
        return Vector.AsVectorUInt32(Vector.ConvertToInt32(Vector.Narrow(ToShades(lower), ToShades(upper))));
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private Vector<double> ToShades(Vector<double> values)
    {
        var white = new Vector<double>(byte.MaxValue);
        Vector<double> shades = (values - new Vector<double>(Low)) * white / new Vector<double>(High - Low);
        Vector<double> rounded = Vector.Floor(Vector.Min(white, shades + new Vector<double>(0.5)));
        return Vector.ConditionalSelect(Vector.GreaterThan(shades, Vector<double>.Zero), rounded, Vector<double>.Zero);
    }

    private PixelRange Resolve(ReadOnlySpan<float> values)
    {
        var search = new PercentileSearch(Low, High);
        for (; !search.IsDone; search.EndPass()) search.Add(values);
        return Between(search);
    }
}
