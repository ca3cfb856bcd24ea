using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>An example as a language model is trained on it.</summary>
/// <param name="Ids">The token ids.</param>
/// <param name="Tokens">The tokens as the vocabulary spells them.</param>
/// <param name="Learned">For each token, whether the loss includes it.</param>
internal sealed record TokenizedExample(IReadOnlyList<int> Ids, IReadOnlyList<string> Tokens, IReadOnlyList<bool> Learned)
{
    /// <summary>Tokenizes data as training does, without loading LibTorch.</summary>
    /// <param name="model">A language model.</param>
    /// <param name="data">The data. No part of it is held out.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <returns>The examples in the order of the file, and the counts, notes and warnings that training would print.</returns>
    /// <exception cref="ArgumentException">The model is an encoder, or the context length is out of range.</exception>
    /// <exception cref="InvalidDataException">The data is bad, or the chat template is missing or unsupported.</exception>
    public static (IEnumerable<TokenizedExample> Examples, IReadOnlyList<string> Report) Read(
        PretrainedModel model, LanguageData data, FineTuningOptions? options = null)
    {
        PreparedSequences prepared = PreparedSequences.Whole(model, data, options);
        CorpusSplit all = prepared.Training;
        return (Enumerable.Range(0, all.Count).Select(Decode), prepared.Report);

        TokenizedExample Decode(int sample)
        {
            int[] values = all.Corpus.Read(all.RangesOf(sample)[0]);
            int[] ids = Array.ConvertAll(values, TokenSequence.DecodeToken);
            return new(ids, Array.ConvertAll(ids, model.Tokenizer.TextOf), [.. values.Select(static (value, at) => at > 0 && value >= 0)]);
        }
    }
}
