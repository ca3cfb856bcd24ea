using System.Collections;
using Skein.Workloads.Language.Corpus;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.FineTuning;

/// <summary>Tokenizes examples, marks the tokens to learn, and makes sure that each answer ends with a token to stop at.</summary>
/// <remarks>
/// A text that starts with the beginning-of-sequence token gets no second one. A prompt whose last token would merge with its completion is
/// tokenized separately, with a warning.
/// </remarks>
/// <param name="model">The base model.</param>
/// <param name="ownTemplate">Replaces the model's chat template; null keeps it.</param>
internal sealed class ExampleEncoder(PretrainedModel model, ChatTemplate? ownTemplate)
{
    // The tokenizer needs several hundred bytes per token, so a long text is encoded in pieces that end at line breaks.
    private const int PieceLength = 1 << 20;

    private const string AnyWord = "a";

    private readonly PretrainedTokenizer tokenizer = model.Tokenizer;
    private readonly Dictionary<bool, ChatTemplate> templates = [];
    private readonly Dictionary<ChatTemplate, AnswerFinder> finders = [];
    private readonly Dictionary<ChatTemplate, PromptFrame> frames = [];
    private readonly Dictionary<string, int[]> encodedAhead = new(ReferenceEqualityComparer.Instance);
    private readonly Lazy<int[]> anyWord = new(() => [.. model.Tokenizer.Encode(AnyWord, addSpecialTokens: false)]);
    private readonly Lazy<string[]> marks = new(() => PromptFormat.ListMarks(model, PromptFormat.FindChatTemplate(model)));

    /// <summary>The date that a template writes; null for today's.</summary>
    public DateOnly? Date { get; init; }

    /// <inheritdoc cref="FineTuningOptions.ChecksExamples"/>
    public bool ChecksExamples { get; init; } = true;

    /// <summary>Describes the examples that have been encoded so far.</summary>
    public PromptSurvey Survey { get; private set; } = new();

    /// <summary>The tokens that have ended an answer or a document so far.</summary>
    public SortedSet<int> EndTokens { get; } = [];

    /// <summary>Whether a chat template has been used so far.</summary>
    public bool UsedTemplate => templates.Count > 0;

    /// <summary>Returns an example's tokens; null if nothing in it is to be learned.</summary>
    /// <exception cref="FormatException">The example is bad.</exception>
    public TokenSequence? Encode(Example example, ExampleFindings findings)
    {
        TokenSequence? sequence = example switch
        {
            CompletionExample pair => Encode(pair, findings),
            Conversation chat => Encode(Unwrap(chat), findings),
            _ => new(Ended(EncodeDocument(((DocumentExample)example).Text), findings), null),
        };
        if (tokenizer.UnknownToken is { } unknown && !EndTokens.Contains(unknown.Id) && sequence?.Tokens.Contains(unknown.Id) == true)
        {
            findings.Add(NoticeCode.Tokenization, $"the tokenizer lacks some characters, which become {unknown.Text}");
        }

        if (example is CompletionExample completed) Survey = Survey.Merge(PromptSurvey.Of(completed, marks.Value));
        if (example is Conversation turns && sequence is not null) Survey = Survey.Merge(PromptSurvey.Of(turns, TemplateFor(turns)));
        return sequence;
    }

    /// <summary>Returns the text that precedes the answer to a conversation in training.</summary>
    /// <remarks>A finder refuses the templates in which answers cannot be located, but only tool calls need one here.</remarks>
    /// <exception cref="FormatException">The template rejects the conversation.</exception>
    public string RenderPrompt(Conversation chat) => chat.Turns.Any(static turn => turn.Calls.Count > 0)
        ? FinderFor(chat).RenderPrompt(chat)
        : TemplateFor(chat).Render(Unwrap(chat), addGenerationPrompt: true);

    /// <summary>Tokenizes the next documents on several threads, for <see cref="Encode(Example, ExampleFindings)"/> to find.</summary>
    public void EncodeAhead(string[] documents, CorpusOptions options)
    {
        encodedAhead.Clear();
        foreach ((string text, int[] tokens) in documents.Zip(options.Map(documents, EncodeLong))) encodedAhead[text] = tokens;
    }

    /// <summary>Encodes a piece that follows a word of the same text. Thread-safe.</summary>
    /// <remarks>SentencePiece puts a space before a text of its own, so a word goes first, and its tokens are dropped.</remarks>
    public int[] EncodeContinuation(string piece)
    {
        int[] tokens = Plain(AnyWord + piece);
        return tokens.AsSpan().StartsWith(anyWord.Value) ? tokens[anyWord.Value.Length..] : Plain(piece);
    }

    /// <summary>Encodes a text of any length, without an end. Thread-safe.</summary>
    public int[] EncodeLong(string text)
    {
        List<int> tokens = [];
        for (int start = 0, end; start < text.Length; start = end)
        {
            int lineEnd = text.Length - start > PieceLength ? text.IndexOf('\n', start + PieceLength) : -1;
            end = lineEnd < 0 ? text.Length : lineEnd + 1;
            tokens.AddRange(start == 0 ? tokenizer.EncodePrompt(text[..end]) : Plain(text[start..end]));
        }

        return [.. tokens];
    }

    private static TokenSequence Learning(int[] tokens, IEnumerable<Range> answers)
    {
        var isLearned = new BitArray(tokens.Length);
        foreach (Range answer in answers)
        {
            for (int at = answer.Start.Value; at < answer.End.Value; at++) isLearned[at] = true;
        }

        var sequence = new TokenSequence(tokens, isLearned);
        return sequence.LearnedTokens > 0 ? sequence : throw new FormatException("the answer has no tokens");
    }

    private int[] EncodeDocument(string text) => encodedAhead.GetValueOrDefault(text) ?? EncodeLong(text);

    private int[] Plain(string text) => [.. tokenizer.Encode(text, addSpecialTokens: false)];

    private TokenSequence Encode(CompletionExample pair, ExampleFindings findings)
    {
        int[] prompt = tokenizer.EncodePrompt(pair.Prompt), tokens = tokenizer.EncodePrompt(pair.Prompt + pair.Completion);
        if (!tokens.AsSpan().StartsWith(prompt))
        {
            int[]? apart = Continued(prompt, pair.Completion, tokenizer.Decode(tokens));
            tokens = apart ?? tokens;
            findings.Add(NoticeCode.Tokenization,
                "the prompt's last token merges with the completion's first, "
                + (apart is null ? "so generation sees other tokens than training" : "so they are tokenized apart, as in generation")
                + "; end the prompt with a line break, or move its last space into the completion");
        }

        tokens = Ended(tokens, findings);
        return Learning(tokens, [tokens.AsSpan().CommonPrefixLength(prompt)..tokens.Length]);
    }

    // SentencePiece puts a space before a text of its own, so the completion is encoded after a token that it does not merge with.
    private int[]? Continued(int[] prompt, string completion, string expected) => (
        from lead in (string[])["", "\n", tokenizer.EosToken?.Text ?? "."]
        let both = Plain(lead + completion)
        select (int[])[.. prompt, .. both.Skip(Plain(lead).Length)]).FirstOrDefault(tokens => tokenizer.Decode(tokens) == expected);

    private TokenSequence? Encode(Conversation chat, ExampleFindings findings)
    {
        if (!chat.Turns.Skip(1).Any(static turn => turn.Role == Turn.Assistant))
        {
            throw new FormatException("the conversation has no assistant message after its first, so there is nothing to learn");
        }

        if (chat.Turns[0].IsLearned)
        {
            findings.Add(NoticeCode.AdjustedExamples, "the first message is the assistant's and has no prompt, so it is not learned");
        }

        if (chat.Turns.SelectMany(static turn => turn.Calls).Any(static call => call.HasNullArgument))
        {
            findings.Add(NoticeCode.AdjustedExamples,
                "a tool call has null arguments, which stay in its text; remove them if they belong to other tools");
        }

        AnswerFinder finder = FinderFor(chat);
        (string text, List<Range> answers) = finder.Render(chat, findings);
        if (answers.Count == 0)
        {
            findings.Add(NoticeCode.UnusedRows, "no answer is to be learned, so the row is left out");
            return null;
        }

        int[] tokens = Plain(finder.EndToken is null ? text[..answers[^1].End] : text);
        List<Range> learned = answers.ConvertAll(answer => Start(answer)..Shared(Plain(text[..answer.End])));
        if (finder.EndToken is { } end)
        {
            int usual = tokenizer.IdOf(end)!.Value;
            EndTokens.Add(usual);
            foreach (Range answer in learned) AddOtherEnd(tokens.AsSpan(answer), usual);
            return Learning(tokens, learned);
        }

        findings.Add(NoticeCode.AdjustedExamples,
            "the chat template ends answers with no special token, so the end-of-sequence token follows the last one");
        tokens = Ended(tokens, findings);
        return Learning(tokens, [.. learned[..^1], learned[^1].Start..tokens.Length]);

        int Shared(int[] prefix) => tokens.AsSpan().CommonPrefixLength(prefix);

        // A token that straddles the start of an answer belongs to the answer.
        int Start(Range answer)
        {
            int[] prompt = Plain(text[..answer.Start]);
            if (Shared(prompt) < prompt.Length && answer.Equals(answers[^1]))
            {
                findings.Add(NoticeCode.Tokenization,
                    "the last token of the chat template's prompt merges with the answer's first, so generation sees other tokens than "
                    + "training; remove the whitespace between them");
            }

            return Shared(prompt);
        }
    }

    // A template may end some answers with another token, as Llama 3.1's ends a tool call with <|eom_id|>.
    private void AddOtherEnd(ReadOnlySpan<int> answer, int usual)
    {
        if (answer.Contains(usual)) return;
        while (answer is [.. var rest, var last] && string.IsNullOrWhiteSpace(tokenizer.Decode([last]))) answer = rest;
        if (answer is [.., var end] && tokenizer.SpecialTexts.Contains(tokenizer.TextOf(end))) EndTokens.Add(end);
    }

    private Conversation Unwrap(Conversation chat)
    {
        if (!ChecksExamples || chat.Turns is not [{ Role: Turn.User, Content: { } text } request, ..]) return chat;
        ChatTemplate template = TemplateFor(chat);
        if (!frames.TryGetValue(template, out PromptFrame? frame)) frames[template] = frame = new(template, tokenizer.AddedTexts);
        return frame.FindRequest(text) is { } bare ? chat.With(0, request with { Content = bare }) : chat;
    }

    private AnswerFinder FinderFor(Conversation chat)
    {
        ChatTemplate template = TemplateFor(chat);
        return finders.TryGetValue(template, out AnswerFinder? finder) ? finder
            : finders[template] = new(template, chat, tokenizer.SpecialTexts, tokenizer.AddedTexts) { RequiresCalls = ChecksExamples };
    }

    private ChatTemplate TemplateFor(Conversation chat)
    {
        bool hasTools = chat.Variables.ContainsKey("tools");
        return templates.TryGetValue(hasTools, out ChatTemplate? template) ? template
            : templates[hasTools] = (ownTemplate ?? ChatTemplate.Of(model, hasTools)).WithDate(Date);
    }

    // The model must learn to stop.
    private int[] Ended(int[] tokens, ExampleFindings findings)
    {
        if (tokenizer.EosToken is not { Id: var end })
        {
            findings.Add(NoticeCode.Tokenization,
                "the model cannot learn to stop without an end-of-sequence token; set eos_token in tokenizer_config.json");
            return tokens;
        }

        EndTokens.Add(end);
        return tokens is [.., var last] && last == end ? tokens : [.. tokens, end];
    }
}
