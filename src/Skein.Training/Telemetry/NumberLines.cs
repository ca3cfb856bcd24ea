using System.Globalization;
using System.Numerics;

namespace Skein.Training.Telemetry;

/// <summary>
/// Formats lines of JSON with named numbers. A training step evicts the processor's caches, so a line costs as much as the code that it
/// touches, and this touches a fraction of a general JSON writer. Names must already be escaped.
/// </summary>
internal sealed class NumberLines
{
    private const int LongestNumber = 64;

    private byte[] bytes = new byte[8192];
    private int length;
    private bool hasField;

    /// <summary>The number of bytes that have not been written yet.</summary>
    public int Length => length;

    public void Add(ReadOnlySpan<byte> name, ReadOnlySpan<byte> literal)
    {
        Append(hasField ? ",\""u8 : length > 0 && bytes[length - 1] == '{' ? "\""u8 : "{\""u8);
        hasField = true;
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

    /// <summary>Starts a nested object.</summary>
    public void BeginObject(ReadOnlySpan<byte> name)
    {
        Add(name, "{"u8);
        hasField = false;
    }

    public void EndObject()
    {
        Append("}"u8);
        hasField = true;
    }

    /// <summary>Ends the line.</summary>
    public void End()
    {
        Append("}\n"u8);
        hasField = false;
    }

    /// <summary>Writes all lines in one piece, and forgets them.</summary>
    public void WriteTo(Stream stream)
    {
        (int whole, length) = (length, 0);
        stream.Write(bytes, 0, whole);
        stream.Flush();
    }

    private void Append(ReadOnlySpan<byte> text)
    {
        // With room for the numbers that may follow.
        if (bytes.Length - length < text.Length + LongestNumber) Array.Resize(ref bytes, (2 * bytes.Length) + text.Length);
        text.CopyTo(bytes.AsSpan(length));
        length += text.Length;
    }

    private void Append<T>(T number) where T : INumberBase<T>
    {
        number.TryFormat(bytes.AsSpan(length), out int written, default, CultureInfo.InvariantCulture);
        length += written;
    }
}
