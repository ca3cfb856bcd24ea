namespace Skein.Workloads.FineTuning;

/// <summary>The text that a chat template puts around a request. It finds the request in a prompt that is formatted already.</summary>
internal sealed class PromptFrame
{
    private const string Marker = "\uE000";

    private readonly IReadOnlyList<string> addedTokens;
    private readonly string opening = "", closing = "";

    /// <param name="template">The template.</param>
    /// <param name="addedTokens">The texts of the tokenizer's added tokens.</param>
    public PromptFrame(ChatTemplate template, IReadOnlyList<string> addedTokens)
    {
        this.addedTokens = addedTokens;
        try
        {
            string prompt = template.Render(new Conversation([new(Turn.User, Marker)]), addGenerationPrompt: true);
            if (prompt.Split(Marker) is not [var before, var after]) return;
            opening = SkipAddedTokens(before).TrimEnd();
            closing = after.Trim();
        }
        catch (Exception error) when (error is InvalidDataException or FormatException)
        {
            // The template needs more than a request, so it has no such frame.
        }
    }

    /// <summary>Returns the request inside a formatted prompt; null for any other text.</summary>
    public string? FindRequest(string text)
    {
        if (closing == "" || !text.AsSpan().TrimEnd().EndsWith(closing)) return null;
        string rest = SkipAddedTokens(text.TrimEnd()[..^closing.Length]);
        return rest.StartsWith(opening, StringComparison.Ordinal) ? rest[opening.Length..].Trim() : null;
    }

    // Users often leave the beginning-of-sequence token to the tokenizer.
    private string SkipAddedTokens(string text)
    {
        string rest = text.TrimStart();
        string? first = addedTokens.FirstOrDefault(token => token != "" && rest.StartsWith(token, StringComparison.Ordinal));
        return first is null ? rest : SkipAddedTokens(rest[first.Length..]);
    }
}
