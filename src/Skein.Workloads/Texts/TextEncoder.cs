using Skein.Data.Prediction;
using Skein.Data.Texts;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads.Pretrained;
using Tokenizers.HuggingFace.Tokenizer;
using static TorchSharp.torch;

namespace Skein.Workloads.FineTuning;

/// <summary>Turns texts into a BERT classifier's input, in the same way for training, prediction and export. Thread-safe.</summary>
public sealed class TextEncoder
{
    private readonly Func<string, IReadOnlyList<int>> encode;
    private readonly int closingTokens;

    internal TextEncoder(PretrainedModel model, int context)
        : this(model.Tokenizer.Encode, context) { }

    private TextEncoder(Func<string, IReadOnlyList<int>> encode, int context)
    {
        (this.encode, Context) = (encode, context);
        closingTokens = encode("").Count / 2;
    }

    /// <summary>The most tokens of a text, with the special ones.</summary>
    public int Context { get; }

    /// <summary>Loads a trained model's tokenizer. It does not load LibTorch.</summary>
    /// <param name="file">The model's <c>tokenizer.json</c>, under any name.</param>
    /// <param name="preprocessing">The model's preprocessing.</param>
    /// <exception cref="InvalidDataException">The file is missing, or is not the one that the model was trained with.</exception>
    public static TextEncoder Open(string file, TextPreprocessing preprocessing)
    {
        ArgumentNullException.ThrowIfNull(preprocessing);
        if (!File.Exists(file)) throw new InvalidDataException($"{file} is missing: keep the tokenizer beside its model");
        if (ModelFiles.Sha256(file) != preprocessing.TokenizerSha256)
        {
            throw new InvalidDataException($"{file} is damaged or belongs to another model: its checksum differs from the model's");
        }

        (TokenizerFile loaded, Tokenizer native) = TokenizerFile.Load(SettingsFile.Read(file, TokenizerFile.SizeLimit));
        return new(text => loaded.Encode(native, text, addSpecialTokens: true), preprocessing.Context);
    }

    /// <summary>Returns the token ids, token types and attention masks of texts: int64 [n, 3, t], padded to the longest.</summary>
    public (long[] Values, int Length) Encode(IReadOnlyList<string> texts) => Pad([.. texts.Select(text => Tokenize(text, out _))], null);

    internal static (long[] Values, int Length) Pad(int[][] rows, int? fixedLength)
    {
        int length = fixedLength ?? rows.Max(static row => row.Length);
        var values = new long[rows.Length * 3 * length];
        for (int row = 0, start = 0; row < rows.Length; row++, start += 3 * length)
        {
            rows[row].CopyTo(values, start);
            Array.Fill(values, 1, start + (2 * length), rows[row].Length);
        }

        return (values, length);
    }

    internal float[] Predict(nn.Module<Tensor, Tensor> classifier, IReadOnlyList<string> texts, Target target)
    {
        (long[] values, int length) = Encode(texts);
        using Tensor features = tensor(values, [texts.Count, 3, length]);
        return ModelScoring.Predict(classifier, features, target);
    }

    internal EncodedTexts Encode(IReadOnlyList<LabeledText> rows, Target target)
    {
        var tokens = new int[rows.Count][];
        int truncated = 0;
        for (int row = 0; row < tokens.Length; row++)
        {
            tokens[row] = Tokenize(rows[row].Text, out bool isTruncated);
            if (isTruncated) truncated++;
        }

        return new(tokens, [.. rows.Select(static row => row.Target)], target, truncated);
    }

    // Truncation keeps the final [SEP], as in transformers.
    private int[] Tokenize(string text, out bool isTruncated)
    {
        IReadOnlyList<int> tokens = encode(text);
        isTruncated = tokens.Count > Context;
        if (tokens.Count == 0) return [0];
        return isTruncated ? [.. tokens.Take(Context - closingTokens), .. tokens.TakeLast(closingTokens)] : [.. tokens];
    }
}

/// <summary>Tokenized texts with their class indices or numbers, and the count of those that were truncated.</summary>
internal sealed record EncodedTexts(int[][] Tokens, double[] Values, Target Target, int Truncated)
{
    public InMemoryDataset InMemory()
    {
        long[] all = [.. Enumerable.Range(0, Tokens.Length).Select(static index => (long)index)];
        (Tensor features, Tensor labels) = new TextDataset(this, fixedLength: null).Gather(all, CPU);
        return new(features, labels);
    }
}

/// <summary>Texts as batches [n, 3, t] with labels [n]. Without a fixed length, t is that of the longest sample.</summary>
internal sealed class TextDataset : Dataset<(Tensor Features, Tensor Labels)>
{
    private readonly EncodedTexts texts;
    private readonly int? fixedLength;

    public TextDataset(EncodedTexts texts, int? fixedLength)
    {
        (this.texts, this.fixedLength) = (texts, fixedLength);
        Checksum = SequenceDataset.ChecksumOf(
            texts.Tokens.SelectMany((tokens, row) => tokens.Append(BitConverter.SingleToInt32Bits((float)texts.Values[row]))));
    }

    public override int Count => texts.Tokens.Length;

    public override (Tensor Features, Tensor Labels) Gather(ReadOnlySpan<long> samples, Device device)
    {
        long[] rows = samples.ToArray();
        (long[] values, int length) = TextEncoder.Pad(Array.ConvertAll(rows, row => texts.Tokens[row]), fixedLength);
        Tensor labels = texts.Target.IsClassification
            ? tensor(Array.ConvertAll(rows, row => (long)texts.Values[row]))
            : tensor(Array.ConvertAll(rows, row => texts.Target.Standardize(texts.Values[row])));
        return (PinnedMemory.Upload(tensor(values, [rows.Length, 3, length]), device), PinnedMemory.Upload(labels, device));
    }

    protected internal override EpochOrder Shuffle(long seed, int epoch) =>
        LengthGroups.Shuffle(Count, at => texts.Tokens[at].Length, seed, epoch);
}
