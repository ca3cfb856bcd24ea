using Microsoft.Extensions.AI;
using Skein.Workloads.FineTuning.Answers;
using Skein.Workloads.Language;

namespace Skein.Workloads.Trained.Chat;

/// <summary>Divides a generated text into reasoning, the answer and tool calls. Stop sequences apply to the answer alone.</summary>
/// <param name="reasoning">Separates the reasoning.</param>
/// <param name="tools">The request's tools, or null.</param>
/// <param name="stops">Ends the answer early.</param>
/// <param name="showsReasoning">Whether the caller wants the reasoning.</param>
internal sealed class ChatOutput(ReasoningReader reasoning, ChatTools? tools, StopSequences stops, bool showsReasoning)
{
    private readonly MarkerScanner? calls = tools?.CreateScanner();
    private bool hasText;

    public bool HasStopped => stops.IsFound;

    public bool HasCalls { get; private set; }

    /// <summary>Takes the next piece, and returns the reasoning and the text that are now certain.</summary>
    public IEnumerable<AIContent> Read(string piece, bool isLast)
    {
        (string thought, string answer) = reasoning.Read(piece, isLast);
        if (thought.Length > 0 && showsReasoning) yield return new TextReasoningContent(thought);
        answer = stops.Filter(calls?.Read(answer, isLast) ?? answer, isLast: false);
        hasText |= answer.Length > 0;
        if (answer.Length > 0) yield return new TextContent(answer);
    }

    /// <summary>Returns the text and the calls that were held back. An answer without either gets an empty text.</summary>
    public IEnumerable<AIContent> Finish()
    {
        FunctionCallContent[] found = [];
        string rest = "";
        if (!HasStopped)
        {
            if (calls is { IsFound: true }) (found, rest) = tools!.Parse(calls.Rest);
            rest = stops.Filter(rest, isLast: true);
        }

        HasCalls = found.Length > 0;
        if (rest.Length > 0 || !(hasText || HasCalls)) yield return new TextContent(rest);
        foreach (FunctionCallContent call in found) yield return call;
    }
}
