using System.Text.Json.Nodes;
using Microsoft.Extensions.AI;
using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.Language;
using Skein.Workloads.Language.Constraints;
using Skein.Workloads.Trained.Language;
using ChatMessage = Microsoft.Extensions.AI.ChatMessage;

namespace Skein.Workloads.Trained.Chat;

/// <summary>Turns messages and options into one model's prompt, and chooses how its answer is restricted and read. Thread-safe.</summary>
internal sealed class ChatProtocol
{
    private const string AnyObject = """{"type": "object"}""";

    private readonly LanguageModelFolder folder;
    private readonly PromptEncoder format;
    private readonly Lazy<ChatTemplate?> template;
    private readonly Lazy<ToolCallWriter?> writer;
    private readonly Lazy<ToolCallSyntax?> syntax;
    private readonly Decoding withoutTools;
    private readonly Lazy<Decoding> withTools;

    public ChatProtocol(LanguageModelFolder folder)
    {
        this.folder = folder;
        format = new(folder, templateFile: null);
        template = new(() => format.ParseTemplate(hasTools: false));
        writer = new(CreateWriter);
        syntax = new(() => writer.Value is null ? null : ToolCallSyntax.Learn(writer.Value));
        withoutTools = CreateDecoding(format.Reasoning?.Markup);
        withTools = new(() => CreateDecoding(format.Reasoning?.Markup + syntax.Value!.Markup));
    }

    /// <exception cref="ArgumentException">The messages do not suit the model.</exception>
    /// <exception cref="NotSupportedException">An option or a message's content is not supported.</exception>
    public ChatRequest CreateRequest(
        IEnumerable<ChatMessage> messages, ChatOptions options, GenerationOptions settings, CancellationToken cancellationToken)
    {
        ChatTools? tools = ChatTools.AreOffered(options) ? new(options, RequireSyntax("ChatOptions.Tools")) : null;
        IReadOnlyList<int> prompt = Tokenize(messages, options, tools);
        if (prompt.Count == 0 || folder.Exceeds(prompt))
        {
            throw new ArgumentException(
                $"the messages have {prompt.Count:N0} tokens, but the model takes from 1 to {folder.Context:N0}", nameof(messages));
        }

        var reasoning = new ReasoningReader(format.Reasoning, folder.Tokenizer, prompt);
        var output = new ChatOutput(reasoning, tools, ChatInput.ReadStops(options), options.Reasoning?.Output != ReasoningOutput.None);
        Decoding decoding = tools is null ? withoutTools : withTools.Value;
        TokenConstraint? constraint = ChooseGrammar(options, tools) is { } answer
            ? new(AllowReasoning(answer, reasoning), decoding.Spellings.Value, settings.StopTokens)
            : null;
        return new(folder.StartAnswer(prompt, settings, decoding.Decoder, stream: 0, constraint), output, cancellationToken);
    }

    // The schema stays out of the prompt, which a fine-tuned model must get as in training.
    private static Grammar? ChooseGrammar(ChatOptions options, ChatTools? tools)
    {
        if (options.ToolMode is RequiredChatToolMode) return JsonScalars.Space(tools!.BuildGrammar());
        if (options.ResponseFormat is not ChatResponseFormatJson json) return null;
        string text = json.Schema?.GetRawText() ?? AnyObject;
        JsonNode? schema = JsonNode.Parse(text, documentOptions: new() { AllowDuplicateProperties = false });
        Grammar answer = JsonScalars.Space(new JsonGrammar(schema).Build());
        return tools is null ? answer : Grammar.Either(answer, Offer(tools.BuildGrammar()));
    }

    // A model that wanted to write prose must not be pushed into a call or into reasoning, before or after any whitespace.
    private static Grammar Offer(Grammar choice) => Grammar.Voluntary(JsonScalars.Space(Grammar.Voluntary(choice)));

    private Grammar AllowReasoning(Grammar answer, ReasoningReader reader)
    {
        if (format.Reasoning is not { } tags) return answer;
        Grammar reasoned = Grammar.Through(tags.Close, answer);
        return reader.StartsInReasoning ? reasoned : Grammar.Either(answer, Offer(Grammar.Literal(tags.Open, reasoned)));
    }

    private IReadOnlyList<int> Tokenize(IEnumerable<ChatMessage> messages, ChatOptions options, ChatTools? tools)
    {
        Dictionary<string, object?> variables =
            ChatInput.ReadArguments(options, name => template.Value?.Mentions(name) == true, reasons: format.Reasoning is not null);
        if (tools is not null) variables["tools"] = tools.Describe();
        List<Turn> turns = ChatHistory.Read(messages, options);
        if (turns.Exists(static turn => turn.Calls.Count > 0))
        {
            RequireSyntax(nameof(FunctionCallContent));
            turns = turns.ConvertAll(writer.Value!.Adapt);
        }

        try
        {
            return format.Encode(format.FromMessages(new(turns) { Variables = variables }));
        }
        catch (FormatException error)
        {
            throw new ArgumentException(error.Message, nameof(messages), error);
        }
    }

    private ToolCallSyntax RequireSyntax(string feature) => syntax.Value ?? throw new NotSupportedException(
        $"{feature} needs a chat template that writes each tool call as a name and then its arguments, which {folder.Path} does not "
        + "have: fine-tune the model with such a --chat-template");

    private ToolCallWriter? CreateWriter() => format.ParseTemplate(hasTools: true) is { } forTools
        ? new(forTools, folder.Pretrained!.Tokenizer, format.Reasoning, folder.Defaults.StopTokens)
        : null;

    private Decoding CreateDecoding(string? markup)
    {
        TextTokenizer decoder = MarkupDecoder.Create(folder.Tokenizer, markup);
        return new(decoder, new(() => TokenBytes.List(folder.Tokenizer, decoder)));
    }

    private sealed record Decoding(TextTokenizer Decoder, Lazy<byte[][]> Spellings);
}
