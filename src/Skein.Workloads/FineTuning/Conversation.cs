using Skein.Workloads.FineTuning.Jinja;

namespace Skein.Workloads.FineTuning;

/// <summary>A row of training data for a language model.</summary>
internal abstract record Example;

/// <summary>A text that is learned as a whole.</summary>
internal sealed record DocumentExample(string Text) : Example;

/// <summary>A completion that is learned, directly after a prompt that is not.</summary>
internal sealed record CompletionExample(string Prompt, string Completion) : Example;

/// <summary>Messages for a chat template.</summary>
internal sealed record Conversation(IReadOnlyList<Turn> Turns) : Example
{
    /// <summary>The template's other inputs, such as <c>tools</c>, as Jinja values.</summary>
    public IReadOnlyDictionary<string, object?> Variables { get; init; } = new Dictionary<string, object?>();

    /// <summary>Returns the conversation with one message replaced.</summary>
    public Conversation With(int index, Turn turn) => this with { Turns = [.. Turns.Select((old, at) => at == index ? turn : old)] };
}

/// <summary>A message in the form that transformers passes to a chat template.</summary>
/// <param name="Role">One of the constants.</param>
/// <param name="Content">The text; null only beside tool calls.</param>
internal sealed record Turn(string Role, string? Content)
{
    public const string System = "system", User = "user", Assistant = "assistant", Tool = "tool";

    public const string Reasoning = "reasoning_content";

    /// <summary>Whether the loss includes it. By default, that holds for every answer.</summary>
    public bool IsLearned { get; init; } = Role == Assistant;

    public IReadOnlyList<ToolCall> Calls { get; init; } = [];

    /// <summary>Its other fields, as Jinja values.</summary>
    public IReadOnlyDictionary<string, object?> Fields { get; init; } = new Dictionary<string, object?>();

    public Dictionary<string, object?> ToJinja()
    {
        var message = new Dictionary<string, object?> { ["role"] = Role, ["content"] = Content };
        foreach ((string name, object? value) in Fields) message[name] = value;
        if (Calls.Count > 0) message["tool_calls"] = Calls.Select(static object? (call) => call.ToJinja()).ToList();
        return message;
    }
}

/// <summary>An assistant's call of a function.</summary>
/// <param name="Name">The function.</param>
/// <param name="Arguments">A mapping, or its JSON text as OpenAI's format has it.</param>
/// <param name="Id">Links the call to its result; null if the data has none.</param>
internal sealed record ToolCall(string Name, object Arguments, object? Id)
{
    public bool HasNullArgument => Arguments is Dictionary<string, object?> named && named.ContainsValue(null);

    public ToolCall Parsed() => Arguments is string json && JinjaJson.Parse(json) is { } parsed ? this with { Arguments = parsed } : this;

    public ToolCall Serialized() => Arguments is string ? this : this with { Arguments = JinjaJson.Default.Write(Arguments) };

    public Dictionary<string, object?> ToJinja()
    {
        var call = new Dictionary<string, object?>();
        if (Id is not null) call["id"] = Id;
        call["type"] = "function";
        call["function"] = new Dictionary<string, object?> { ["name"] = Name, ["arguments"] = Arguments };
        return call;
    }
}
