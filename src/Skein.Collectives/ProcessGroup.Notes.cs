namespace Skein.Collectives;

/// <content>
/// Small values that ranks leave for each other outside of the order of calls, from any thread: for what goes on beside the collectives.
/// All groups of a job share them. </content>
public sealed partial class ProcessGroup
{
    /// <summary>Stores a value under a name in the job's key-value store, replacing any previous value.</summary>
    /// <param name="name">Whatever the ranks agree on, up to 900 bytes in UTF-8.</param>
    /// <param name="value">At most 1 MiB.</param>
    /// <exception cref="InvalidOperationException">The job has a single rank, and so no key-value store.</exception>
    public Task PostAsync(string name, ReadOnlyMemory<byte> value) => Notes.SetAsync(KeyOf(name), value);

    /// <summary>Reads a value from the job's key-value store, waiting up to <see cref="Timeout"/> for it to be posted.</summary>
    /// <param name="name">The name under which the value was posted.</param>
    /// <exception cref="SkeinException">The value was not posted in time, or the job has failed.</exception>
    /// <exception cref="InvalidOperationException">The job has one rank.</exception>
    public async Task<byte[]> ReadAsync(string name)
    {
        Store store = Notes;
        try
        {
            return await store.GetAsync(KeyOf(name), Timeout, communicator.Failed).ConfigureAwait(false);
        }
        catch (OperationCanceledException)
        {
            communicator.ThrowIfFailed();
            throw;
        }
    }

    /// <summary>Deletes a posted value that is no longer needed.</summary>
    public Task WithdrawAsync(string name) => Notes.DeleteAsync(KeyOf(name));

    private Store Notes => communicator.Store
        ?? throw new InvalidOperationException("notes need a rendezvous store, which a single-rank job does not have");

    private string KeyOf(string name) => $"{communicator.Name}/notes/{name}";
}
