using System.Security.Cryptography;

namespace Skein.Collectives.Membership;

/// <summary>
/// Gives all ranks of a job a name that no earlier job has used. The name prefixes the job's keys in a store that outlives jobs, such as
/// Redis, where job ids may be reused. Rank 0 generates the name. Every other rank posts a random nonce, and accepts only the answer to
/// that nonce. Rank 0 keeps polling for new nonces, because the first that it finds may be left from an earlier job.
/// </summary>
internal static class UniqueJobName
{
    private static readonly TimeSpan PollInterval = TimeSpan.FromMilliseconds(100);

    // Once every rank has been answered, only restarted ranks can still ask.
    private static readonly TimeSpan LatePollInterval = TimeSpan.FromSeconds(1);

    /// <summary>
    /// Returns the name, which begins with <paramref name="jobId"/>. Rank 0 serves it to the other ranks until <paramref name="joining"/>
    /// is cancelled.
    /// </summary>
    /// <exception cref="CollectiveTimeoutException">Rank 0 did not answer in time.</exception>
    public static async Task<string> BroadcastAsync(
        Store store, string jobId, int rank, int worldSize, TimeSpan timeout, CancellationToken joining,
        CancellationToken cancellationToken)
    {
        if (rank > 0) return await RequestNameAsync(store, jobId, rank, timeout, cancellationToken).ConfigureAwait(false);
        string name = $"{jobId}-{CreateNonce()}";
        _ = ServeNameAsync(store, jobId, worldSize, name, joining);
        return name;
    }

    private static async Task<string> RequestNameAsync(
        Store store, string jobId, int rank, TimeSpan timeout, CancellationToken cancellationToken)
    {
        string nonce = CreateNonce();
        await store.SetAsync(RequestKey(jobId, rank), Encoding.UTF8.GetBytes(nonce), cancellationToken).ConfigureAwait(false);
        byte[] answer = await store.GetAsync(AnswerKey(jobId, nonce), timeout, cancellationToken).ConfigureAwait(false);
        // Delete the keys now instead of at shutdown, when this rank may already have posted a new request to rejoin.
        await store.DeleteAsync(RequestKey(jobId, rank), cancellationToken).ConfigureAwait(false);
        await store.DeleteAsync(AnswerKey(jobId, nonce), cancellationToken).ConfigureAwait(false);
        return Encoding.UTF8.GetString(answer);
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
                bool areAllAnswered = Array.IndexOf(answered, null) < 0;
                await Task.Delay(areAllAnswered ? LatePollInterval : PollInterval, cancellationToken).ConfigureAwait(false);
            }
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            // All ranks have joined. Or the store is lost, which rank 0 notices while it waits for the other ranks.
        }
    }

    private static string CreateNonce() => Convert.ToHexStringLower(RandomNumberGenerator.GetBytes(8));

    private static string RequestKey(string jobId, int rank) => $"{jobId}/join/{rank}";

    private static string AnswerKey(string jobId, string nonce) => $"{jobId}/joined/{nonce}";
}
