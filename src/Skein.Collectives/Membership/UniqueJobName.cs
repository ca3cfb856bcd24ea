using System.Security.Cryptography;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// Lets the ranks of one job agree on a name that no earlier job has used. The store outlives jobs, and ids are used again.
/// Each rank posts a number of its own, and takes only an answer to that very number. Rank 0 answers all, and looks again,
/// since what it finds first may be left from another job.
/// </summary>
internal static class UniqueJobName
{
    private static readonly TimeSpan PollInterval = TimeSpan.FromMilliseconds(100);

    // Once all have come, only those are left that are started again.
    private static readonly TimeSpan LatePollInterval = TimeSpan.FromSeconds(1);

    /// <summary>
    /// A name that begins with <paramref name="jobId"/>: drawn by rank 0, which tells it to the others until nobody can join any more.
    /// </summary>
    /// <exception cref="CollectiveTimeoutException">Rank 0 did not answer in time.</exception>
    public static async Task<string> BroadcastAsync(
        Store store, string jobId, int rank, int worldSize, TimeSpan timeout, CancellationToken joining, CancellationToken cancellationToken)
    {
        if (rank > 0) return await RequestNameAsync(store, jobId, rank, timeout, cancellationToken).ConfigureAwait(false);
        string name = $"{jobId}-{CreateNonce()}";
        _ = ServeNameAsync(store, jobId, worldSize, name, joining);
        return name;
    }

    private static async Task<string> RequestNameAsync(Store store, string jobId, int rank, TimeSpan timeout, CancellationToken cancellationToken)
    {
        string nonce = CreateNonce();
        await store.SetAsync(RequestKey(jobId, rank), Encoding.UTF8.GetBytes(nonce), cancellationToken).ConfigureAwait(false);
        string name = Encoding.UTF8.GetString(await store.GetAsync(AnswerKey(jobId, nonce), timeout, cancellationToken).ConfigureAwait(false));
        // Now, and not when this membership ends: the rank may be about to join again by then, and to have asked once more.
        await store.DeleteAsync(RequestKey(jobId, rank), cancellationToken).ConfigureAwait(false);
        await store.DeleteAsync(AnswerKey(jobId, nonce), cancellationToken).ConfigureAwait(false);
        return name;
    }

    private static async Task ServeNameAsync(Store store, string jobId, int worldSize, string name, CancellationToken cancellationToken)
    {
        string[] requests = [.. Enumerable.Range(1, worldSize - 1).Select(rank => RequestKey(jobId, rank))];
        byte[] answer = Encoding.UTF8.GetBytes(name);
        var answered = new string?[requests.Length];
        try
        {
            while (true)
            {
                string?[] nonces = await store.ReadAllAsync(requests, cancellationToken).ConfigureAwait(false);
                List<Task> answers = [];
                for (int i = 0; i < nonces.Length; i++)
                {
                    if (nonces[i] is not { } nonce || nonce == answered[i]) continue;
                    answers.Add(store.SetAsync(AnswerKey(jobId, nonce), answer, cancellationToken));
                    answered[i] = nonce;
                }

                await Task.WhenAll(answers).ConfigureAwait(false);
                await Task.Delay(Array.IndexOf(answered, null) >= 0 ? PollInterval : LatePollInterval, cancellationToken).ConfigureAwait(false);
            }
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            // All have joined; or the store is lost, which rank 0 notices where it waits for the others.
        }
    }

    private static string CreateNonce() => Convert.ToHexStringLower(RandomNumberGenerator.GetBytes(8));

    private static string RequestKey(string jobId, int rank) => $"{jobId}/join/{rank}";

    private static string AnswerKey(string jobId, string nonce) => $"{jobId}/joined/{nonce}";
}
