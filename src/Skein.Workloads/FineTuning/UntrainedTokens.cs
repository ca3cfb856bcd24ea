using Skein.Training.Checkpointing;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Finds tokens that a model cannot predict because pretraining never had them. Their rows of the output projection all received the same
/// gradient and are nearly equal, so no change to the hidden state, such as LoRA's, can favor one of them. It does not load LibTorch.
/// </summary>
/// <remarks>
/// If the data has such an end token or added token, LoRA also trains its embedding, like peft's <c>trainable_token_indices</c>.
/// </remarks>
internal static class UntrainedTokens
{
    // As a share of the row's length. The nearest neighbor of a trained row is about its whole length away.
    private const double Near = 0.25;
    private const int ReadAtOnce = 1 << 20, MaxAddedTokens = 32, MaxSamplesOfLargeCorpus = 1 << 16;

    /// <summary>
    /// Returns those among the end tokens, and among the most often learned added tokens, such as a tool call's tags. Collective.
    /// </summary>
    public static int[] In(PreparedSequences data, PretrainedModel model, ReadingGroup group)
    {
        HashSet<int> added = [.. model.Tokenizer.AddedTexts.Select(model.Tokenizer.IdOf).OfType<int>()];
        CorpusSplit training = data.Training;
        // A token that is not learned has a negative value.
        IEnumerable<int> learned = training.ListShare(training.IsLarge ? MaxSamplesOfLargeCorpus : int.MaxValue, group)
            .SelectMany(training.RangesOf).SelectMany(sequence => training.Corpus.Read(sequence).Skip(1)).Where(added.Contains);
        int[] frequent = ByKey.FindTopByCount(group, learned, static token => (ulong)token, MaxAddedTokens);
        SafeTensorsEntry head = model.Weights.LanguageHead;
        return WithTwins(head, data.EndTokens.Union(frequent).Where(token => token < head.Shape[0]));
    }

    public static Notice[] Notes(int[] tokens, PretrainedModel model) => tokens.Length == 0 ? [] :
    [
        new(NoticeCode.ChangedVocabulary,
            $"the base model never learned {string.Join(", ", tokens.Select(model.Tokenizer.TextOf))}, which the answers need, so "
            + (tokens.Length == 1 ? "its embedding is" : "their embeddings are") + " trained together with the adapters"),
    ];

    private static int[] WithTwins(SafeTensorsEntry head, IEnumerable<int> tokens)
    {
        int width = (int)head.Shape[1], atOnce = Math.Max(1, ReadAtOnce / width);
        Dictionary<int, float[]> open = tokens.ToDictionary(static token => token, _ => new float[width]);
        foreach ((int token, float[] own) in open) head.ReadSingles((long)token * width, own);
        var rows = new float[atOnce * width];
        SortedSet<int> found = [];
        for (long first = 0; first < head.Shape[0] && found.Count < open.Count; first += atOnce)
        {
            Span<float> read = rows.AsSpan(0, (int)Math.Min(atOnce, head.Shape[0] - first) * width);
            head.ReadSingles(first * width, read);
            foreach ((int token, float[] own) in open)
            {
                if (!found.Contains(token) && HasTwin(own, read, token - first)) found.Add(token);
            }
        }

        return [.. found];
    }

    private static bool HasTwin(float[] own, ReadOnlySpan<float> rows, long ownRow)
    {
        double limit = Near * Near * own.Sum(static value => (double)value * value);
        for (int row = 0; row < rows.Length / own.Length; row++)
        {
            double distance = 0;
            for (int at = 0; at < own.Length && distance <= limit; at++)
            {
                double difference = rows[(row * own.Length) + at] - own[at];
                distance += difference * difference;
            }

            if (distance <= limit && row != ownRow) return true;
        }

        return false;
    }
}
