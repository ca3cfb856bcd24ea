using System.Text.Json;
using Microsoft.Extensions.AI;
using Skein.Workloads.FineTuning.Jinja;
using ToolCall = Skein.Workloads.FineTuning.ToolCall;
using Turn = Skein.Workloads.FineTuning.Turn;

namespace Skein.Workloads.Trained.Chat;

/// <summary>Converts the messages of Microsoft.Extensions.AI to the turns that training reads from a table.</summary>
internal static class ChatHistory
{
    /// <summary>Returns the conversation, which starts with the options' instructions.</summary>
    /// <exception cref="ArgumentException">There is no message.</exception>
    /// <exception cref="NotSupportedException">A message has an unknown role, or content such as an image.</exception>
    public static List<Turn> Read(IEnumerable<ChatMessage> messages, ChatOptions options)
    {
        List<Turn> turns = [];
        foreach ((int index, ChatMessage message) in messages.Index()) Add(turns, message, index + 1);
        if (turns is [.., { Role: Turn.Assistant, Content: "", Calls.Count: 0 }]) turns.RemoveAt(turns.Count - 1);
        if (turns.Count == 0) throw new ArgumentException("there is no message to answer", nameof(messages));

        // GetResponseAsync<T> may append its schema as a message, but many templates demand alternating roles.
        if (options.ResponseFormat is ChatResponseFormatJson && turns is [.., { Role: Turn.User } question, { Role: Turn.User } schema])
        {
            turns.RemoveAt(turns.Count - 1);
            turns[^1] = question with { Content = $"{question.Content}\n\n{schema.Content}" };
        }

        if (options.Instructions is not [_, ..] instructions) return turns;
        // Many templates take only one system message, so they are joined like a table's 'system' column and its messages.
        if (turns[0] is { Role: Turn.System } system) turns[0] = system with { Content = $"{instructions}\n\n{system.Content}" };
        else turns.Insert(0, new(Turn.System, instructions));
        return turns;
    }

    /// <summary>Converts a value to the one that a template would get from its JSON.</summary>
    public static object? ToJinja(object? value) =>
        JinjaJson.ValueOf(JsonSerializer.SerializeToElement(value, AIJsonUtilities.DefaultOptions));

    private static void Add(List<Turn> turns, ChatMessage message, int number)
    {
        string role = message.Role.Value.ToLowerInvariant();
        if (role is not (Turn.System or Turn.User or Turn.Assistant or Turn.Tool))
        {
            throw new NotSupportedException($"message {number} has the role '{message.Role}', not system, user, assistant or tool");
        }

        if (message.Contents.FirstOrDefault(static content => !IsSupported(content)) is { } other)
        {
            throw new NotSupportedException($"message {number} has a {other.GetType().Name}, but Skein's models read only text and tools");
        }

        bool hasText = message.Contents.Count == 0 || message.Contents.OfType<TextContent>().Any();
        if (role == Turn.Assistant) AddAnswer(turns, message);
        foreach (FunctionResultContent result in message.Contents.OfType<FunctionResultContent>()) turns.Add(ReadResult(result, turns));
        if (role != Turn.Assistant && hasText) turns.Add(new(role, message.Text) { Fields = ReadAuthor(message) });
    }

    // Usage and approvals are records for the application, and no part of the prompt.
    private static bool IsSupported(AIContent content) => content is TextContent or TextReasoningContent or FunctionCallContent
        or FunctionResultContent or UsageContent or ToolApprovalRequestContent or ToolApprovalResponseContent;

    // An application may keep the reasoning, the calls, the usage and the text of one streamed answer as separate messages.
    private static void AddAnswer(List<Turn> turns, ChatMessage message)
    {
        bool continues = turns is [.., { Role: Turn.Assistant } last] && (last.Content is "" || message.Text is "");
        if (!continues) turns.Add(new(Turn.Assistant, "") { Fields = ReadAuthor(message) });
        Turn answer = turns[^1];
        var fields = new Dictionary<string, object?>(answer.Fields);
        foreach (TextReasoningContent reasoning in message.Contents.OfType<TextReasoningContent>())
        {
            fields[Turn.Reasoning] = fields.GetValueOrDefault(Turn.Reasoning) + reasoning.Text;
        }

        IEnumerable<ToolCall> calls = message.Contents.OfType<FunctionCallContent>()
            .Select(static call => new ToolCall(call.Name, ToJinja(call.Arguments) ?? new Dictionary<string, object?>(), call.CallId));
        turns[^1] = answer with { Content = answer.Content + message.Text, Calls = [.. answer.Calls, .. calls], Fields = fields };
    }

    private static Turn ReadResult(FunctionResultContent result, List<Turn> earlier)
    {
        var fields = new Dictionary<string, object?> { ["tool_call_id"] = result.CallId };
        ToolCall? call = earlier.SelectMany(static turn => turn.Calls).LastOrDefault(call => Equals(call.Id, result.CallId));
        if (call is not null) fields["name"] = call.Name;
        object? value = result.Result is TextContent content ? content.Text : ToJinja(result.Result);
        return new(Turn.Tool, value as string ?? JinjaJson.Default.Write(value)) { Fields = fields };
    }

    private static Dictionary<string, object?> ReadAuthor(ChatMessage message) =>
        message.AuthorName is { } author ? new() { ["name"] = author } : [];
}
