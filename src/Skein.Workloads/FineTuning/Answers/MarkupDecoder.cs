using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning.Answers;

/// <summary>A tokenizer whose generated text keeps the special tokens that mark reasoning or tool calls, such as [TOOL_CALLS].</summary>
internal sealed class MarkupDecoder(PretrainedTokenizer tokenizer, HashSet<int> hidden) : TextTokenizer
{
    public override string Name => tokenizer.Name;

    public override int Vocabulary => tokenizer.Vocabulary;

    /// <summary>Returns a tokenizer that decodes the special tokens that occur in <paramref name="markup"/>, and no others.</summary>
    public static TextTokenizer Create(TextTokenizer tokenizer, string? markup)
    {
        if (markup is null || tokenizer is not PretrainedTokenizer pretrained) return tokenizer;
        ILookup<bool, int> isShown = pretrained.SpecialTexts.ToLookup(markup.Contains, text => pretrained.IdOf(text)!.Value);
        return isShown[true].Any() ? new MarkupDecoder(pretrained, [.. isShown[false]]) : tokenizer;
    }

    public override IReadOnlyList<int> Encode(string text) => tokenizer.Encode(text);

    internal override int CountBytes(int token) => tokenizer.CountBytes(token);

    internal override string Continuation(List<int> tokens, int promptLength)
    {
        string whole = Join(tokens);
        string prompt = Join(tokens[..promptLength]);
        return whole.StartsWith(prompt, StringComparison.Ordinal) ? whole[prompt.Length..] : Join(tokens[promptLength..]);
    }

    // A model may have more embeddings than its tokenizer has tokens.
    private protected override string Join(IReadOnlyList<int> tokens) =>
        tokenizer.Decode([.. tokens.Where(token => token < Vocabulary && !hidden.Contains(token))]);
}
