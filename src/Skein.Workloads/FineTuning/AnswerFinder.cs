using System.Text.RegularExpressions;
using Skein.Preprocessing.Csv;
using Skein.Workloads.FineTuning.Jinja;

namespace Skein.Workloads.FineTuning;

/// <summary>
/// Renders conversations for training, and finds what a model generates in them: each answer from the end of the generation prompt to the
/// end of its turn. It reports whatever the template leaves out.
/// </summary>
/// <remarks>
/// The last answer's reasoning and end token are learned even if the template omits them. That token becomes a stop token in
/// <c>generation_config.json</c>.
/// </remarks>
internal sealed partial class AnswerFinder
{
    private const string Remedy = "pass another template with --chat-template";

    // Private-use characters, which templates leave alone.
    private static readonly Turn Marker = new(Turn.Assistant, "\uE000\uE001\uE000");

    private readonly ChatTemplate template;
    private readonly string closing;
    private readonly bool leavesLastOpen;

    /// <param name="template">The template.</param>
    /// <param name="sample">A conversation, for the variables that the template needs.</param>
    /// <param name="endTokens">The texts of the tokens that may end a turn, the likelier kinds first.</param>
    public AnswerFinder(ChatTemplate template, Conversation sample, params IReadOnlyList<string>[] endTokens)
    {
        this.template = template;
        var question = new Turn(Turn.User, "?");
        string last = closing = Around(sample with { Turns = [question, Marker] }, 1).After;
        EndToken = endTokens
            .Select(kind => kind.Where(last.Contains).MinBy(token => (last.IndexOf(token, StringComparison.Ordinal), -token.Length)))
            .FirstOrDefault(static token => token is not null);
        if (EndToken is not null) return;

        // Some templates end an answer only when another turn follows.
        string between = Around(sample with { Turns = [question, Marker, question] }, 1).After, next = between.TrimStart();
        EndToken = endTokens.SelectMany(static kind => kind).Where(token => next.StartsWith(token, StringComparison.Ordinal))
            .MaxBy(static token => token.Length);
        if (EndToken is not null) (closing, leavesLastOpen) = (between[..^next.Length] + EndToken, true);
    }

    /// <summary>The token that ends every answer; null if the template has none.</summary>
    public string? EndToken { get; }

    /// <summary>Whether an answer whose tool calls the template leaves out makes its conversation bad, instead of being skipped.</summary>
    public bool RequiresCalls { get; init; }

    /// <summary>Returns the text and the ranges of the answers to learn. Rendering prefixes would not do: last turns differ.</summary>
    /// <exception cref="FormatException">The template rejects the conversation.</exception>
    public (string Text, List<Range> Answers) Render(Conversation chat, ExampleFindings findings)
    {
        chat = WithSuitableCalls(chat);
        string text = template.Render(chat);
        List<Range> answers = [];
        string others = "";
        int done = 0;
        foreach (int index in Enumerable.Range(1, chat.Turns.Count - 1).Where(index => chat.Turns[index].IsLearned))
        {
            Range answer = Locate(chat, index, text);
            if (answer.Start.Value < done) throw template.Unsupported("the text before an answer depends on the answer");
            if (index == chat.Turns.Count - 1) (text, answer) = Completed(chat, text, answer, findings);
            (others, done) = (others + text[done..answer.Start], answer.End.Value);
            string letters = Letters(text[answer]);
            if (RequiresCalls && !HoldsCalls(letters, chat.Turns[index]))
            {
                throw new FormatException("the chat template leaves out an answer's 'tool_calls', which need another --chat-template");
            }

            if (Check(chat.Turns[index], letters, findings)) answers.Add(answer);
        }

        others = Letters(others + text[done..]);
        foreach (Turn turn in chat.Turns.Where(static (turn, index) => !turn.IsLearned || index == 0)) Check(turn, others, findings);
        foreach (string name in chat.Variables.Keys.Where(name => name is "tools" or "documents" || !template.Mentions(name)))
        {
            Conversation without = chat with { Variables = chat.Variables.Where(variable => variable.Key != name).ToDictionary() };
            if (TryRender(chat) == TryRender(without))
            {
                findings.Add(NoticeCode.UnusedContent, $"the chat template does not use '{name}'; {Remedy}");
            }
        }

        return (text, answers);
    }

    /// <summary>Returns the text from which a model generates the answer that follows a conversation.</summary>
    /// <exception cref="FormatException">The template rejects the conversation.</exception>
    public string RenderPrompt(Conversation chat) => PromptFor(WithSuitableCalls(chat), chat.Turns.Count);

    // Templates trim, escape and rearrange a message, so only its letters and digits are compared, part by part.
    private static bool Holds(string letters, string? content) => content is null || PartEnds().Split(content).All(part =>
        letters.Contains(Letters(part), StringComparison.Ordinal)
        || letters.Contains(Letters(JinjaJson.Default.Write(part)), StringComparison.Ordinal));

    private static bool HoldsCalls(string letters, Turn turn) => turn.Calls.All(call => Holds(letters, call.Name));

    private static string Letters(string text) => string.Concat(text.Where(char.IsLetterOrDigit));

    // Switches for reasoning may be removed, and a heading may come between two paragraphs.
    [GeneratedRegex(@"</?think>|/think|/no_think|\n\n")]
    private static partial Regex PartEnds();

    /// <summary>Reports the parts of a message that its text lacks. Returns false if that makes it unfit to learn.</summary>
    private bool Check(Turn turn, string letters, ExampleFindings findings)
    {
        if (!Holds(letters, turn.Content))
        {
            string what = turn.Content!.Contains("</think>", StringComparison.Ordinal) ? "the reasoning" : "text";
            findings.Add(NoticeCode.UnusedContent, $"the chat template leaves out {what} of a message with the role {turn.Role}; {Remedy}");
        }

        if (!Holds(letters, turn.Fields.GetValueOrDefault(Turn.Reasoning) as string))
        {
            findings.Add(NoticeCode.UnusedContent,
                $"the chat template leaves out an answer's reasoning ('{Turn.Reasoning}'); move it into 'content', or {Remedy}");
        }

        foreach (string field in turn.Fields.Keys.Except([Turn.Reasoning, "reasoning", "thinking"]).Where(name => !template.Mentions(name)))
        {
            findings.Add(NoticeCode.UnusedColumn, $"the field {CellText.Quote(field)} of a message is not used");
        }

        if (HoldsCalls(letters, turn)) return true;
        findings.Add(NoticeCode.UnusedContent, $"the chat template leaves out a message's 'tool_calls'; {Remedy}");
        return false;
    }

    private Range Locate(Conversation chat, int index, string text)
    {
        (string before, string after) = Around(chat, index);
        string prompt = PromptFor(chat, index);
        string rest = index == chat.Turns.Count - 1 && leavesLastOpen ? "" : after[after.AsSpan().CommonPrefixLength(closing)..];
        int start = text.StartsWith(prompt, StringComparison.Ordinal) ? prompt.Length : text.AsSpan().CommonPrefixLength(before);
        return text.AsSpan(start).EndsWith(rest)
            ? start..(text.Length - rest.Length)
            : throw template.Unsupported("the text after an answer depends on the answer");
    }

    /// <summary>Gives the conversation's last message what the template has cut from it, and the end that it may lack.</summary>
    private (string Text, Range Answer) Completed(Conversation chat, string text, Range answer, ExampleFindings findings)
    {
        (string before, string after) = Around(chat, chat.Turns.Count - 1);
        if (chat.Turns[^1] is { Calls.Count: 0, Content: var content } && !Holds(Letters(text[answer]), content))
        {
            text = before + content + after;
            answer = Locate(chat, chat.Turns.Count - 1, text);
            findings.Add(NoticeCode.AdjustedExamples,
                "the chat template cuts text, such as reasoning, out of the last answer, which is learned whole instead");
        }

        if (!text.StartsWith(PromptFor(chat, chat.Turns.Count - 1), StringComparison.Ordinal))
        {
            findings.Add(NoticeCode.Tokenization,
                "the text before the last answer lacks part of the chat template's generation prompt, such as a final <think>");
        }

        return leavesLastOpen && text.EndsWith(after, StringComparison.Ordinal)
            ? (text[..^after.Length] + closing, answer.Start..(text.Length - after.Length + closing.Length))
            : (text, answer);
    }

    private string PromptFor(Conversation chat, int answer) =>
        template.Render(chat with { Turns = [.. chat.Turns.Take(answer)] }, addGenerationPrompt: true);

    private string? TryRender(Conversation chat)
    {
        try
        {
            return template.Render(chat);
        }
        catch (Exception error) when (error is InvalidDataException or FormatException)
        {
            return null;
        }
    }

    private (string Before, string After) Around(Conversation chat, int answer) =>
        template.Render(chat.With(answer, Marker)).Split(Marker.Content) is [var before, var after]
            ? (before, after)
            : throw template.Unsupported("it does not write each answer exactly once");

    // Templates disagree on whether arguments are mappings or JSON text, and on whether a call without text has "" or none. The wrong form
    // fails, prints "None", quotes the JSON a second time or drops the call.
    private Conversation WithSuitableCalls(Conversation chat)
    {
        if (chat.Turns.All(static turn => turn.Calls.Count == 0)) return chat;
        Func<ToolCall, ToolCall>[] spellings = [static call => call, static call => call.Parsed(), static call => call.Serialized()];
        return ((string?[])["", null]).SelectMany(_ => spellings, Form).FirstOrDefault(Suits) ?? Form("", spellings[1]);

        Conversation Form(string? empty, Func<ToolCall, ToolCall> spell) => chat with
        {
            Turns =
            [
                .. chat.Turns.Select(turn => turn.Calls.Count == 0
                    ? turn
                    : turn with { Content = turn.Content is [_, ..] ? turn.Content : empty, Calls = [.. turn.Calls.Select(spell)] }),
            ],
        };
    }

    private bool Suits(Conversation chat)
    {
        IEnumerable<Turn> renamed = chat.Turns.Select(static turn =>
            turn with { Calls = [.. turn.Calls.Select(static call => call with { Name = Marker.Content! })] });
        return TryRender(chat) is { } text && text != TryRender(chat with { Turns = [.. renamed] })
            && chat.Turns.SelectMany(static turn => turn.Calls).Select(static call => call.Arguments).OfType<string>().All(json =>
                text.Contains(json, StringComparison.Ordinal) && !text.Contains(JinjaJson.Default.Write(json), StringComparison.Ordinal));
    }
}
