using System.Buffers.Text;
using System.Runtime.CompilerServices;
using System.Text;

namespace Skein.Core.Runs;

/// <content>
/// Finds a few fields by a vectorized search for their names, which is several times faster than tokenizing a line of thirty. It accepts
/// only the layout that Skein writes, and leaves any other line to the JSON reader.
/// </content>
internal sealed partial class MetricParser
{
    private const int MaxSought = 4;

    private static ReadOnlySpan<byte> LineStart => "{\"step\":"u8;

    private static SoughtField[]? ChooseSought(IReadOnlyCollection<string>? names)
    {
        if (names is not { Count: <= MaxSought }) return null;
        // JSON may escape other characters.
        bool arePlain = names.All(static name => name.All(static letter => char.IsAsciiLetterOrDigit(letter) || letter == '_'));
        if (!arePlain) return null;
        return [.. names.Distinct().Where(static name => !IsReserved(name)).Select(static name => new SoughtField(name))];
    }

    // A command would otherwise read much of a long run before tiered compilation has optimized these methods.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private bool TrySearch(ReadOnlySpan<byte> line)
    {
        if (sought is null || !line.StartsWith(LineStart)) return false;
        line = line[LineStart.Length..].Trim(" \r"u8);
        if (!TrySplit(line, out ReadOnlySpan<byte> means, out ReadOnlySpan<byte> min, out ReadOnlySpan<byte> max)) return false;
        if (!Utf8Parser.TryParse(means, out long step, out int digits) || step < 1 || means[digits] != ',') return false;
        if (means.IndexOf("own_loss_is_finite"u8) >= 0 || means.IndexOf("replaces_from"u8) >= 0) return false;
        if (!TryReadNumber(FindValue(means, "aggregated_steps\":"u8), 1, out double steps) || !double.IsInteger(steps)) return false;

        values.Clear();
        foreach (SoughtField wanted in sought)
        {
            ReadOnlySpan<byte> text = FindValue(means, wanted.Key);
            if (text.IsEmpty) continue;
            if (!TryReadNumber(text, double.NaN, out double mean)) return false;
            if (!TryReadNumber(FindValue(min, wanted.Key), mean, out double smallest)) return false;
            if (!TryReadNumber(FindValue(max, wanted.Key), mean, out double largest)) return false;
            wanted.Id ??= ColumnOf(wanted.Name).Id;
            values.Add(new MetricValue(wanted.Id.Value, wanted.Name, mean, smallest, largest));
        }

        Step = step;
        Steps = (int)Math.Clamp(steps, 1, Math.Min(step, int.MaxValue));
        Axis = "step";
        OwnLossIsFinite = true;
        return true;
    }

    /// <summary>Accepts the rest of a whole line that has no nested object, or that ends with <c>"min":{…},"max":{…}}</c>.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static bool TrySplit(
        ReadOnlySpan<byte> line, out ReadOnlySpan<byte> means, out ReadOnlySpan<byte> min, out ReadOnlySpan<byte> max)
    {
        means = TakeThroughBrace(ref line);
        min = TakeThroughBrace(ref line);
        ReadOnlySpan<byte> between = TakeThroughBrace(ref line);
        max = TakeThroughBrace(ref line);
        if (min.IsEmpty) return line.IsEmpty && means.EndsWith("}"u8);
        return means.EndsWith("\"min\":{"u8) && between.SequenceEqual(",\"max\":{"u8) && max.EndsWith("}"u8) && line.SequenceEqual("}"u8);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static ReadOnlySpan<byte> TakeThroughBrace(scoped ref ReadOnlySpan<byte> text)
    {
        ReadOnlySpan<byte> taken = text[..(text.IndexOfAny((byte)'{', (byte)'}') + 1)];
        text = text[taken.Length..];
        return taken;
    }

    /// <summary>Returns the text from a field's value on; empty if the field is missing.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static ReadOnlySpan<byte> FindValue(ReadOnlySpan<byte> fields, ReadOnlySpan<byte> key)
    {
        for (int at = fields.IndexOf(key); at >= 0; at = fields.IndexOf(key))
        {
            bool isWholeName = at > 0 && fields[at - 1] == '"';
            fields = fields[(at + key.Length)..];
            if (isWholeName) return fields.TrimStart((byte)' ');
        }

        return [];
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static bool TryReadNumber(ReadOnlySpan<byte> text, double ifMissing, out double value)
    {
        value = ifMissing;
        if (text.IsEmpty || text.StartsWith("null"u8)) return true;
        return Utf8Parser.TryParse(text, out value, out int length) && double.IsFinite(value) && text[length] is (byte)',' or (byte)'}';
    }

    private sealed class SoughtField(string name)
    {
        public string Name { get; } = name;

        /// <summary>The name without its opening quote, at which the search would stop in every field.</summary>
        public byte[] Key { get; } = Encoding.UTF8.GetBytes($"{name}\":");

        public int? Id { get; set; }
    }
}
