using Skein.Workloads.Language;

namespace Skein.Workloads.FineTuning.Answers;

/// <summary>Separates a model's reasoning from its answer, however the text is cut into pieces. Not thread-safe.</summary>
internal sealed class ReasoningReader
{
    // Room for the whitespace after a tag.
    private const int TrailingTokens = 8;

    private readonly ReasoningTags tags;
    private readonly MarkerScanner closing;
    private Stage stage;
    private string held = "";

    /// <param name="tags">The model's tags; with null, all text is the answer.</param>
    /// <param name="tokenizer">The model's tokenizer.</param>
    /// <param name="prompt">The prompt, which may end with the opening tag, as DeepSeek-R1's does.</param>
    public ReasoningReader(ReasoningTags? tags, TextTokenizer tokenizer, IReadOnlyList<int> prompt)
    {
        this.tags = tags ?? ReasoningTags.Usual;
        closing = new(this.tags.Close);
        stage = Stage.Answer;
        if (tags is null) return;
        string end = tokenizer.Decode([.. prompt.TakeLast(tags.Markup.Length + TrailingTokens)]).TrimEnd();
        StartsInReasoning = end.EndsWith(tags.Open, StringComparison.Ordinal);
        stage = StartsInReasoning ? Stage.Opened : Stage.Undecided;
    }

    private enum Stage { Undecided, Opened, Reasoning, Closed, Answer }

    public bool StartsInReasoning { get; }

    /// <summary>Takes the next piece, and returns the new text of both parts, without the tags and the whitespace around them.</summary>
    public (string Reasoning, string Answer) Read(string piece, bool isLast)
    {
        held += piece;
        if (stage == Stage.Undecided) FindOpening(isLast);
        if (stage == Stage.Opened && !string.IsNullOrWhiteSpace(held)) Enter(Stage.Reasoning, held.TrimStart());
        string reasoning = stage == Stage.Reasoning ? ReadReasoning(isLast) : "";
        // The indentation of the answer's first line stays.
        if (stage == Stage.Closed && !string.IsNullOrWhiteSpace(held)) Enter(Stage.Answer, held.TrimStart(' ').TrimStart('\r', '\n'));
        return (reasoning, stage == Stage.Answer ? TakeHeld() : "");
    }

    private void FindOpening(bool isLast)
    {
        string text = held.TrimStart();
        if (text.StartsWith(tags.Open, StringComparison.Ordinal)) Enter(Stage.Opened, text[tags.Open.Length..]);
        else if (isLast || !tags.Open.StartsWith(text, StringComparison.Ordinal)) stage = Stage.Answer;
    }

    private string ReadReasoning(bool isLast)
    {
        string reasoning = closing.Read(TakeHeld(), isLast);
        if (closing.IsFound) Enter(Stage.Closed, tags.RemoveFrom(closing.Rest));
        return reasoning;
    }

    private void Enter(Stage next, string rest)
    {
        stage = next;
        held = rest;
    }

    private string TakeHeld()
    {
        string text = held;
        held = "";
        return text;
    }
}
