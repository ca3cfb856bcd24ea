using System.Threading.Channels;
using Microsoft.Extensions.AI;
using Skein.Workloads.Language;

namespace Skein.Workloads.Trained.Chat;

/// <summary>An answer that a <see cref="ChatScheduler"/> writes on its thread, while the caller reads it on another.</summary>
/// <param name="text">The answer's tokens.</param>
/// <param name="output">Divides their text into contents.</param>
/// <param name="cancellationToken">The caller's token.</param>
internal sealed class ChatRequest(GeneratedSequence text, ChatOutput output, CancellationToken cancellationToken)
{
    // Unbounded, so that a slow reader never delays the other answers. The limit of tokens bounds it.
    private readonly Channel<AIContent> pieces = Channel.CreateUnbounded<AIContent>(new() { SingleReader = true });
    private volatile bool isAbandoned;

    /// <summary>The tokens. The caller may read them after the last piece.</summary>
    public GeneratedSequence Text => text;

    /// <summary>Why the answer has ended. The caller may read it after the last piece.</summary>
    public ChatFinishReason FinishReason
    {
        get
        {
            if (!text.HasStopped && !output.HasStopped) return ChatFinishReason.Length;
            return output.HasCalls ? ChatFinishReason.ToolCalls : ChatFinishReason.Stop;
        }
    }

    /// <summary>Whether it needs no more tokens.</summary>
    public bool IsOver => text.IsFinished || output.HasStopped || isAbandoned || cancellationToken.IsCancellationRequested;

    /// <summary>Returns the answer's pieces as they are generated.</summary>
    public async IAsyncEnumerable<AIContent> ReadAsync()
    {
        try
        {
            await foreach (AIContent piece in pieces.Reader.ReadAllAsync(cancellationToken).ConfigureAwait(false))
            {
                cancellationToken.ThrowIfCancellationRequested();
                yield return piece;
            }

            // Calls are parsed on the caller's thread, where they delay no other answer.
            foreach (AIContent piece in output.Finish()) yield return piece;
        }
        finally
        {
            isAbandoned = true;
        }
    }

    /// <summary>Passes the text of the latest token on to the reader.</summary>
    public void Publish()
    {
        foreach (AIContent piece in output.Read(text.TakePiece(), text.IsFinished)) pieces.Writer.TryWrite(piece);
        if (text.IsFinished || output.HasStopped) pieces.Writer.TryComplete();
    }

    /// <summary>Makes the reader throw after the pieces so far.</summary>
    public void Fail(Exception error) => pieces.Writer.TryComplete(error);
}
