using System.Threading.Channels;

namespace Skein.Workloads.Language;

/// <summary>An answer that a <see cref="ChatScheduler"/> writes on its thread, while the caller reads it on another.</summary>
/// <param name="text">The answer's tokens.</param>
/// <param name="stops">Ends the answer early.</param>
/// <param name="cancellationToken">The caller's token.</param>
internal sealed class ChatRequest(Generation text, StopSequences stops, CancellationToken cancellationToken)
{
    // Unbounded, so that a slow reader never delays the other answers. The limit of tokens bounds it.
    private readonly Channel<string> pieces = Channel.CreateUnbounded<string>(new() { SingleReader = true });
    private volatile bool isAbandoned;

    /// <summary>The tokens. The caller may read them after the last piece.</summary>
    public Generation Text => text;

    /// <summary>Whether the answer has ended by itself or at a stop sequence, and not at its limit.</summary>
    public bool HasStopped => text.HasStopped || stops.IsFound;

    /// <summary>Whether it needs no more tokens.</summary>
    public bool IsOver => text.IsFinished || stops.IsFound || isAbandoned || cancellationToken.IsCancellationRequested;

    /// <summary>Returns the answer's pieces as they are generated.</summary>
    public async IAsyncEnumerable<string> ReadAsync()
    {
        try
        {
            await foreach (string piece in pieces.Reader.ReadAllAsync(cancellationToken).ConfigureAwait(false))
            {
                cancellationToken.ThrowIfCancellationRequested();
                yield return piece;
            }
        }
        finally
        {
            isAbandoned = true;
        }
    }

    /// <summary>Passes the text of the latest token on to the reader.</summary>
    public void Publish()
    {
        string piece = stops.Filter(text.TakePiece(), text.IsFinished);
        if (piece.Length > 0) pieces.Writer.TryWrite(piece);
        if (text.IsFinished || stops.IsFound) pieces.Writer.TryComplete();
    }

    /// <summary>Makes the reader throw after the pieces so far.</summary>
    public void Fail(Exception error) => pieces.Writer.TryComplete(error);
}
