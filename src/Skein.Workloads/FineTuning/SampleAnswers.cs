using Skein.Training.Models;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Takes prompts from the first test sequences, and lets a model answer them. A prompt is all that precedes an example's last answer, or
/// the start of a text.
/// </summary>
/// <param name="model">The base model.</param>
/// <param name="data">The tokenized data.</param>
/// <param name="owned">The test samples of this rank.</param>
internal sealed class SampleAnswers(PretrainedModel model, PreparedSequences data, (int First, int Count) owned)
{
    private const int TextPromptTokens = 24;

    // The tokens at either end of a text may spell only a part of a character.
    private const char CutCharacter = '\uFFFD';

    private readonly Lazy<ReasoningTags?> tags = new(() => ReasoningTags.Find(model, data.Saved.Template, data.Saved.HasReasoning));

    /// <summary>The source folders, of which the first few give one prompt each instead.</summary>
    public ScoredSource[] Sources { get; init; } = [];

    public SamplePrompt[] ListPrompts() => [.. ReadExamples().Select(Decode)];

    public string[] Answer(nn.Module<Tensor, Tensor> module)
    {
        var options = new GenerationOptions { Tokens = BaseComparison.MaxTokens, StopTokens = [.. data.EndTokens] };
        // The greedy text of a small new model repeats a few tokens, so that one samples.
        if (!model.IsUntrained) options = options with { Temperature = 0 };
        GeneratedSequence[] texts =
            [.. ReadExamples().Select(example => new GeneratedSequence(example.Prompt, options, model.Tokenizer, stream: 0))];
        using var modes = TrainingModes.Evaluate(module);
        GenerationBatch.Complete(module, model.Context, texts, afterStep: null, CancellationToken.None);
        return Array.ConvertAll(texts, text => DecodeAnswer([.. text.Tokens], text.PromptTokens));
    }

    private static string KeepStart(string text) => text.Length <= BaseComparison.MaxCharacters
        ? text
        : $"{string.Concat(text[..(BaseComparison.MaxCharacters - 1)].EnumerateRunes())}…";

    private static string KeepEnd(string text) => text.Length <= BaseComparison.MaxCharacters
        ? text
        : $"…{string.Concat(text[^(BaseComparison.MaxCharacters - 1)..].EnumerateRunes())}";

    private (int[] Prompt, int[] Answer) Divide(int[] values)
    {
        int[] tokens = Array.ConvertAll(values, TokenSequence.DecodeToken);
        // A token that is not learned has a negative value.
        int end = Array.FindLastIndex(values, static value => value >= 0) + 1;
        int start = Array.FindLastIndex(values, end - 1, static value => value < 0) + 1;
        if (start == 0) start = FindWordStart(tokens, Math.Min(TextPromptTokens, end / 2));
        // Reasoning may be of any length, and the answer comes after it.
        if (!data.Saved.HasReasoning) end = Math.Min(end, start + BaseComparison.MaxTokens);
        return (tokens[..start], tokens[start..end]);
    }

    // Some scripts have no spaces, and their prompts end at the latest position.
    private int FindWordStart(int[] tokens, int latest) => Enumerable.Range(1, latest).Skip(latest / 2).LastOrDefault(
        at => model.Tokenizer.Continuation([.. tokens[..(at + 1)]], at).StartsWith(' '), defaultValue: latest);

    private SamplePrompt Decode((int[] Prompt, int[] Answer) example)
    {
        string prompt = model.Tokenizer.Continuation([.. example.Prompt], promptLength: 0);
        return new(KeepEnd(prompt.Trim(CutCharacter)), DecodeAnswer([.. example.Prompt, .. example.Answer], example.Prompt.Length));
    }

    private string DecodeAnswer(List<int> tokens, int promptLength)
    {
        var reader = new ReasoningReader(tags.Value, model.Tokenizer, tokens[..promptLength]);
        string text = MarkupDecoder.Create(model.Tokenizer, tags.Value?.Markup).Continuation(tokens, promptLength);
        (string reasoning, string answer) = reader.Read(text.Trim(CutCharacter), isLast: true);
        return KeepStart(answer.Length == 0 && reasoning.Length > 0 ? $"(still reasoning) {reasoning}" : answer);
    }

    private IEnumerable<(int[] Prompt, int[] Answer)> ReadExamples()
    {
        IEnumerable<TokenRange> first = Enumerable.Range(owned.First, owned.Count).SelectMany(sample => data.Test.RangesOf(sample));
        IEnumerable<int[]> sequences = Sources is [] ? first.Select(data.Test.Corpus.Read) : Sources.Select(ReadMiddle);
        return sequences.Take(BaseComparison.MaxPrompts).Select(Divide);

        // The first and the last window of a source may be mostly of another.
        static int[] ReadMiddle(ScoredSource source)
        {
            CorpusSplit split = source.Samples.Split;
            return split.Corpus.Read(split.RangesOf(split.Count / 2)[0]);
        }
    }
}
