using System.Security.Cryptography;
using System.Text.Json;
using System.Text.Json.Nodes;
using Microsoft.Extensions.AI;
using Skein.Workloads.FineTuning;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.FineTuning.Jinja;
using Skein.Workloads.Language.Constraints;
using Mapping = System.Collections.Generic.Dictionary<string, object?>;

namespace Skein.Workloads.Trained.Chat;

/// <summary>The functions that one request offers to the model.</summary>
/// <remarks>
/// They are refused if the chat template has no syntax for calls. A call is streamed whole, and a malformed one stays text. If the tool
/// mode requires a call and the template writes arguments as JSON, the arguments follow the function's schema.
/// </remarks>
internal sealed class ChatTools
{
    // Mistral's templates take no other length.
    private const int IdLength = 9;

    private readonly AIFunctionDeclaration[] functions;
    private readonly ToolCallSyntax syntax;
    private readonly string[] callable;
    private readonly bool takesSeveral;

    /// <param name="options">Options that <see cref="AreOffered"/> accepts.</param>
    /// <param name="syntax">The syntax of the model's calls.</param>
    /// <exception cref="ArgumentException">The options require a tool that they lack.</exception>
    /// <exception cref="NotSupportedException">A tool is not a function.</exception>
    public ChatTools(ChatOptions options, ToolCallSyntax syntax)
    {
        this.syntax = syntax;
        functions = [.. options.Tools!.Select(AsFunction).DistinctBy(static function => function.Name)];
        takesSeveral = syntax.TakesSeveral && options.AllowMultipleToolCalls != false;
        string? required = (options.ToolMode as RequiredChatToolMode)?.RequiredFunctionName;
        callable = [.. functions.Select(static function => function.Name).Where(name => required is null || name == required)];
        if (callable is []) throw new ArgumentException($"ChatOptions.ToolMode requires '{required}', which Tools lacks", nameof(options));
    }

    public static bool AreOffered(ChatOptions options) => options is { Tools.Count: > 0, ToolMode: not NoneChatToolMode };

    /// <summary>Returns the template's variable <c>tools</c>, in the form of transformers and OpenAI.</summary>
    public List<object?> Describe() => [.. functions.Select(Describe)];

    /// <summary>Returns a scanner that holds an answer back from where a call may start.</summary>
    public MarkerScanner CreateScanner() => new(syntax.ListMarkers(callable));

    /// <summary>Returns the grammar of the answers that start with a call.</summary>
    public Grammar BuildGrammar()
    {
        IEnumerable<AIFunctionDeclaration> allowed = functions.Where(function => callable.Contains(function.Name));
        return syntax.BuildGrammar(allowed.ToDictionary(static function => function.Name, ReadParameters), takesSeveral);
    }

    /// <summary>Returns the calls in a text, and the rest of it.</summary>
    public (FunctionCallContent[] Calls, string Text) Parse(string text)
    {
        (List<ToolCall> calls, string rest) = syntax.Parse(text, functions.ToDictionary(static function => function.Name, ListStrings));
        return ([.. calls.Take(takesSeveral ? calls.Count : 1).Select(ToContent)], rest);
    }

    private static AIFunctionDeclaration AsFunction(AITool tool) => tool as AIFunctionDeclaration
        ?? throw new NotSupportedException($"ChatOptions.Tools has a {tool.GetType().Name}, but Skein's models call only functions");

    private static Mapping Describe(AIFunctionDeclaration function) => new()
    {
        ["type"] = "function",
        ["function"] = new Mapping
        {
            ["name"] = function.Name,
            ["description"] = function.Description,
            ["parameters"] = JinjaJson.ValueOf(function.JsonSchema),
        },
    };

    // Arguments are an object even if their schema does not say so.
    private static JsonGrammar ReadParameters(AIFunctionDeclaration function)
    {
        JsonObject schema = JsonNode.Parse(function.JsonSchema.GetRawText()) as JsonObject ?? [];
        schema["type"] = "object";
        return new(schema);
    }

    private static string[] ListStrings(AIFunctionDeclaration function)
    {
        Mapping parameters = Field(JinjaJson.ValueOf(function.JsonSchema), "properties") as Mapping ?? [];
        return [.. parameters.Keys.Where(name => Field(parameters[name], "type") is "string" or (List<object?> and ["string", "null"]))];

        static object? Field(object? schema, string name) => (schema as Mapping)?.GetValueOrDefault(name);
    }

    // Functions convert a JsonElement to the type of their parameter.
    private static FunctionCallContent ToContent(ToolCall call) => FunctionCallContent.CreateFromParsedArguments(
        JinjaJson.Default.Write(call.Arguments), RandomNumberGenerator.GetHexString(IdLength, lowercase: true), call.Name,
        static json => JsonSerializer.Deserialize<Mapping>(json));
}
