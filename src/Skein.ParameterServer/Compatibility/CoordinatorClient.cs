namespace Skein.ParameterServer.Control;

/// <content>A queue for each epoch, for programs that call it directly. Trainers take the chunks of a whole fit instead.</content>
public sealed partial class CoordinatorClient
{
    /// <summary>
    /// Reports a data chunk as completed and takes the next one of the epoch. If other workers hold all remaining chunks, it waits, because
    /// a failed worker's chunk is reassigned. Workers only.
    /// </summary>
    /// <param name="epoch">The epoch, which has its own chunks.</param>
    /// <param name="chunks">Into how many chunks an epoch's work is divided, the same for all workers.</param>
    /// <param name="completed">The chunk that was taken before; null at first.</param>
    /// <param name="cancellationToken">Cancels the operation.</param>
    /// <returns>A chunk from 0 to <paramref name="chunks"/> - 1; null when all of the epoch are completed.</returns>
    /// <exception cref="ParameterServerException">
    /// The job failed, the workers disagree, or a held chunk was not completed in time.
    /// </exception>
    public async Task<int?> TakeWorkAsync(int epoch, int chunks, int? completed, CancellationToken cancellationToken = default)
    {
        var request = new Protocol.TakeWorkRequest { Worker = Id, Epoch = epoch, Chunks = chunks, Completed = completed ?? -1 };
        Protocol.TakeWorkReply reply = await CallAsync(calls.TakeWorkAsync, request, cancellationToken).ConfigureAwait(false);
        return reply.HasChunk ? reply.Chunk : null;
    }

    /// <summary>Reports a data chunk as completed without taking another. Workers only.</summary>
    /// <exception cref="ParameterServerException">The job failed, or the workers disagree.</exception>
    public Task CompleteWorkAsync(int epoch, int chunks, int completed, CancellationToken cancellationToken = default)
    {
        var request = new Protocol.TakeWorkRequest { Worker = Id, Epoch = epoch, Chunks = chunks, Completed = completed, Last = true };
        return CallAsync(calls.TakeWorkAsync, request, cancellationToken);
    }

    /// <summary>
    /// Returns the number of incomplete data chunks of an epoch; 0 if the epoch was not split into <paramref name="chunks"/> chunks.
    /// Workers only.
    /// </summary>
    /// <exception cref="ParameterServerException">The job failed.</exception>
    public async Task<int> WorkLeftAsync(int epoch, int chunks, CancellationToken cancellationToken = default)
    {
        var request = new Protocol.TakeWorkRequest { Worker = Id, Epoch = epoch, Chunks = chunks, Completed = -1, Last = true };
        Protocol.TakeWorkReply reply = await CallAsync(calls.TakeWorkAsync, request, cancellationToken).ConfigureAwait(false);
        return reply.Left;
    }
}
