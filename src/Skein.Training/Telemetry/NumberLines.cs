using System.Globalization;
using System.Numerics;

namespace Skein.Training.Telemetry;

/// <summary>
/// Lines of JSON, of up to 60 named numbers. A step leaves no code in the processor's caches, so that a line costs what it touches of
/// it: this touches a fraction of what a writer of any JSON does. Names have up to 30 characters, none of which needs escaping.
/// </summary>
internal sealed class NumberLines
{
    private const int LongestLine = 4096;

    private byte[] bytes = new byte[2 * LongestLine];
    private int begin;
    private int length;

    public void Add(ReadOnlySpan<byte> name, ReadOnlySpan<byte> literal)
    {
        Append(length == begin ? "{\""u8 : ",\""u8);
        Append(name);
        Append("\":"u8);
        Append(literal);
    }

    public void Add(ReadOnlySpan<byte> name, long value)
    {
        Add(name, []);
        Append(value);
    }

    /// <summary>Adds seconds, to the tick.</summary>
    public void Add(ReadOnlySpan<byte> name, TimeSpan time)
    {
        (long seconds, long ticks) = Math.DivRem(Math.Abs(time.Ticks), TimeSpan.TicksPerSecond);
        Add(name, time.Ticks < 0 ? "-"u8 : []);
        Append(seconds);
        if (ticks == 0) return;
        // The 1 keeps the zeros behind it, and makes way for the point.
        int point = length;
        Append(TimeSpan.TicksPerSecond + ticks);
        bytes[point] = (byte)'.';
    }

    /// <summary>Adds a number with as many digits as its type needs; null for what is none.</summary>
    public void Add<T>(ReadOnlySpan<byte> name, T value) where T : IFloatingPoint<T>
    {
        Add(name, T.IsFinite(value) ? [] : "null"u8);
        if (T.IsFinite(value)) Append(value);
    }

    /// <summary>Ends the line, and begins the next.</summary>
    public void End()
    {
        Append("}\n"u8);
        begin = length;
        if (bytes.Length - length < LongestLine) Array.Resize(ref bytes, 2 * bytes.Length);
    }

    /// <summary>Writes all lines in one piece, and forgets them.</summary>
    public void WriteTo(Stream stream)
    {
        (int whole, begin, length) = (length, 0, 0);
        stream.Write(bytes, 0, whole);
        stream.Flush();
    }

    private void Append(ReadOnlySpan<byte> text)
    {
        text.CopyTo(bytes.AsSpan(length));
        length += text.Length;
    }

    private void Append<T>(T number) where T : INumberBase<T>
    {
        number.TryFormat(bytes.AsSpan(length), out int written, default, CultureInfo.InvariantCulture);
        length += written;
    }
}
