using System.Diagnostics.CodeAnalysis;
using System.Text.Json.Serialization;
using Skein.Preprocessing.Inputs;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>Encodes a text as its token ids, followed by the <see cref="NgramLength"/> ids of its <see cref="NgramVocabulary"/>.</summary>
/// <remarks>
/// An id is the n-gram's index plus 1, or 0 for padding. A model gives each n-gram its IDF, and scales the vector to a length of 2, or of
/// 10 / √C if all C inputs are such texts.
/// </remarks>
internal class NgramEncoder : TextEncoder
{
    public NgramEncoder() { }

    [SetsRequiredMembers]
    private protected NgramEncoder(NgramEncoder other)
    {
        Name = other.Name;
        Length = other.Length;
        Vocabulary = other.Vocabulary;
        Normalizes = other.Normalizes;
        NgramLength = other.NgramLength;
        Ngrams = other.Ngrams;
        Idf = other.Idf;
        EarlierCounts = other.EarlierCounts;
    }

    /// <summary>The number of n-gram ids per row.</summary>
    public required int NgramLength { get; init; }

    /// <summary>The known n-grams.</summary>
    public required IReadOnlyList<string> Ngrams { get; init; }

    /// <summary>The value of each n-gram in a text's TF-IDF vector, before that is normalized.</summary>
    public required IReadOnlyList<float> Idf { get; init; }

    /// <summary>
    /// The number of known n-grams before each retraining that appended some, in ascending order. Later n-grams neither displace nor dilute
    /// earlier ones, so a retraining starts from the old logits.
    /// </summary>
    public required IReadOnlyList<int> EarlierCounts { get; init; }

    // Most copies of an encoder only describe a model, and never encode.
    private NgramVocabulary Known => field ??= new(Ngrams, EarlierCounts);

    /// <summary>Returns the encoder of the tokens alone.</summary>
    public TextEncoder WithoutNgrams() => new() { Name = Name, Length = Length, Vocabulary = Vocabulary, Normalizes = Normalizes };

    internal override void Encode(Column column, Span<float> features, int stride)
    {
        base.Encode(column, features, stride);
        ReadOnlySpan<string?> texts = column.Texts;
        for (int row = 0; row < texts.Length; row++)
        {
            Known.Encode(Normalize(texts[row]), features.Slice((row * stride) + Length, NgramLength));
        }
    }

    internal override bool IsValid() => base.IsValid() && NgramLength is >= 1 and <= LongestInput
        && Ngrams.Count == Idf.Count && !Ngrams.Contains(null) && Idf.All(float.IsFinite)
        && EarlierCounts.SequenceEqual(EarlierCounts.Order()) && EarlierCounts.All(count => count >= 0 && count <= Ngrams.Count);

    private protected override int CountFeatures() => Length + NgramLength;
}

/// <summary>A text beside other columns, in a linear model that is scaled and trained like one of text alone.</summary>
/// <remarks>
/// The model scales each of T texts to a length of 10 / √T, and multiplies N numbers, or N categories, by <see cref="OtherScale"/> / √N.
/// With products, each of them, times 2 / √N, also has a matrix that maps the texts' logits to further logits.
/// </remarks>
internal sealed class LeadingTextEncoder : NgramEncoder
{
    public LeadingTextEncoder() { }

    [SetsRequiredMembers]
    public LeadingTextEncoder(NgramEncoder text, float otherScale) : base(text) => OtherScale = otherScale;

    /// <summary>The length to which the model scales a row's one-hot categories, and roughly its numbers. The texts have 10.</summary>
    public required float OtherScale { get; init; }

    /// <summary>Whether the model also multiplies the text's scores by the other columns.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool HasProducts { get; init; }

    internal override bool IsValid() => base.IsValid() && float.IsFinite(OtherScale);
}

/// <summary>A text whose TF-IDF vector a network reads, instead of its words.</summary>
internal sealed class EmbeddedTextEncoder : NgramEncoder
{
    public EmbeddedTextEncoder() { }

    [SetsRequiredMembers]
    public EmbeddedTextEncoder(NgramEncoder text) : base(text) { }
}
