using System.Text.Json.Serialization;
using Skein.Preprocessing.Inputs;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>
/// Encodes a string as <see cref="Length"/> token ids: the index in <see cref="Vocabulary"/> plus <see cref="FirstId"/>, 1 for an unknown
/// token, and 0 for padding at the end. Further tokens are cut off, and a missing value is all padding.
/// </summary>
internal abstract class TokenEncoder : ColumnEncoder
{
    /// <summary>The id of the first token of the vocabulary.</summary>
    public const int FirstId = TokenReader.FirstId;

    /// <summary>The largest <see cref="Length"/>.</summary>
    internal const int LongestInput = 4096;

    private readonly Dictionary<string, int> ids = new(StringComparer.Ordinal);

    private protected TokenEncoder() { }

    /// <summary>The number of ids per row, from 1 to 4,096.</summary>
    public required int Length { get; init; }

    /// <summary>The known tokens.</summary>
    public required IReadOnlyList<string> Vocabulary
    {
        get;
        init
        {
            ArgumentNullException.ThrowIfNull(value);
            field = value;
            foreach (string token in value) ids.Add(token, ids.Count + FirstId);
        }
    }

    /// <summary>Returns the <see cref="Length"/> ids of a string; null is missing.</summary>
    public long[] Tokenize(string? text)
    {
        var features = new float[Length];
        Encode(text, features);
        return Array.ConvertAll(features, static id => (long)id);
    }

    /// <summary>Returns the note that a model does not read the end of a column's long values.</summary>
    internal static Notice NoteCutOff(string column, int length) =>
        new(NoticeCode.OutOfRange, $"column '{column}' has long values: the model reads their first {length} tokens");

    internal override void Encode(Column column, Span<float> features, int stride)
    {
        ReadOnlySpan<string?> values = column.Texts;
        for (int row = 0; row < values.Length; row++) Encode(values[row], features.Slice(row * stride, Length));
    }

    internal override bool IsValid() => Length is >= 1 and <= LongestInput;

    private protected override int CountFeatures() => Length;

    private protected virtual string? Normalize(string? text) => text;

    private void Encode(string? text, Span<float> features)
    {
        Dictionary<string, int>.AlternateLookup<ReadOnlySpan<char>> known = ids.GetAlternateLookup<ReadOnlySpan<char>>();
        var tokens = new TokenReader(Normalize(text), this is TextEncoder, stackalloc char[TokenReader.LongestToken]);
        for (int i = 0; i < features.Length && tokens.MoveNext(); i++) features[i] = tokens.TryFind(known, out int id) ? id : 1;
    }
}

/// <summary>
/// Encodes free text. A token is a run of letters, digits and marks in lower case, cut to 32 UTF-16 units, or any other single character
/// except white space. In Chinese, Japanese, Thai and other scripts without spaces, every character is a token.
/// </summary>
internal class TextEncoder : TokenEncoder
{
    /// <summary>The largest <see cref="TokenEncoder.Length"/> that training gives a text.</summary>
    internal const int LongestText = 256;

    /// <summary>Whether a text first passes through the <see cref="TextNormalizer"/>.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal bool Normalizes { get; init; }

    private protected override string? Normalize(string? text) => Normalizes ? TextNormalizer.Normalize(text) : text;
}

/// <summary>
/// Encodes a DNA, RNA or protein sequence, or SMILES. Every character except white space is a token: as written if the vocabulary has it,
/// and otherwise in upper case.
/// </summary>
internal sealed class SequenceEncoder : TokenEncoder;
