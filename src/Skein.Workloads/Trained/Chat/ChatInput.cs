using Microsoft.Extensions.AI;
using Turn = Skein.Workloads.FineTuning.Turn;

namespace Skein.Workloads.Language;

/// <summary>Converts the messages and options of Microsoft.Extensions.AI, and refuses by name whatever would have no effect.</summary>
internal static class ChatInput
{
    /// <summary>Returns the conversation, which starts with the options' instructions.</summary>
    /// <exception cref="ArgumentException">There is no message.</exception>
    /// <exception cref="NotSupportedException">A message has an unknown role, or holds more than text.</exception>
    public static List<Turn> ReadTurns(IEnumerable<ChatMessage> messages, ChatOptions options)
    {
        List<Turn> turns = [.. messages.Select(ReadTurn)];
        if (turns.Count == 0) throw new ArgumentException("there is no message to answer", nameof(messages));
        if (options.Instructions is not [_, ..] instructions) return turns;
        // Many templates take only one system message, so they are joined like a table's 'system' column and its messages.
        if (turns[0] is { Role: Turn.System } system) turns[0] = system with { Content = $"{instructions}\n\n{system.Content}" };
        else turns.Insert(0, new(Turn.System, instructions));
        return turns;
    }

    /// <summary>Returns the model's settings with those of a request.</summary>
    /// <exception cref="ArgumentException">An option is out of range.</exception>
    /// <exception cref="NotSupportedException">An option is not implemented.</exception>
    public static GenerationOptions ReadSettings(ChatOptions options, GenerationOptions defaults, string modelId)
    {
        if (FindUnsupported(options) is { } name)
        {
            throw new NotSupportedException($"Skein does not support ChatOptions.{name}: leave it unset");
        }

        if (options.ModelId is { } asked && asked != modelId)
        {
            throw new NotSupportedException($"ChatOptions.ModelId is '{asked}', but this client has only '{modelId}': leave it unset");
        }

        long seed = options.Seed ?? Random.Shared.NextInt64();
        GenerationOptions settings = defaults.Override(options.MaxOutputTokens, options.Temperature, options.TopK, options.TopP, seed);
        settings.Validate();
        return settings;
    }

    /// <exception cref="ArgumentException">A stop sequence is empty.</exception>
    public static StopSequences ReadStops(ChatOptions options) => options.StopSequences?.Any(string.IsNullOrEmpty) == true
        ? throw new ArgumentException("ChatOptions.StopSequences has an empty text, which would end every answer at once", nameof(options))
        : new([.. options.StopSequences ?? []]);

    private static Turn ReadTurn(ChatMessage message, int index)
    {
        if (message.Contents.FirstOrDefault(static content => content is not TextContent) is { } other)
        {
            throw new NotSupportedException($"message {index + 1} has a {other.GetType().Name}, but Skein's models read only TextContent");
        }

        string role = message.Role.Value.ToLowerInvariant();
        if (role is not (Turn.System or Turn.User or Turn.Assistant or Turn.Tool))
        {
            throw new NotSupportedException($"message {index + 1} has the role '{message.Role}', not system, user, assistant or tool");
        }

        Dictionary<string, object?> fields = [];
        if (message.AuthorName is { } author) fields["name"] = author;
        return new(role, message.Text) { Fields = fields };
    }

#pragma warning disable MEAI001 // Experimental options must be refused like the others.
    private static string? FindUnsupported(ChatOptions options) => options switch
    {
        { ConversationId: not null } => nameof(options.ConversationId),
        { FrequencyPenalty: not (null or 0) } => nameof(options.FrequencyPenalty),
        { PresencePenalty: not (null or 0) } => nameof(options.PresencePenalty),
        { Reasoning: not null } => nameof(options.Reasoning),
        { ResponseFormat: not (null or ChatResponseFormatText) } => nameof(options.ResponseFormat),
        { Tools.Count: > 0 } => nameof(options.Tools),
        { ToolMode: RequiredChatToolMode } => nameof(options.ToolMode),
        { AllowMultipleToolCalls: true } => nameof(options.AllowMultipleToolCalls),
        { AllowBackgroundResponses: true } => nameof(options.AllowBackgroundResponses),
        { ContinuationToken: not null } => nameof(options.ContinuationToken),
        { RawRepresentationFactory: not null } => nameof(options.RawRepresentationFactory),
        { AdditionalProperties: { Count: > 0 } others } => $"{nameof(options.AdditionalProperties)} ({string.Join(", ", others.Keys)})",
        _ => null,
    };
#pragma warning restore MEAI001
}
