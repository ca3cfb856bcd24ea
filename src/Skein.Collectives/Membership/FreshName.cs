using System.Security.Cryptography;
using System.Text;

namespace Skein.Collectives.Rendezvous;

/// <summary>
/// Lets the ranks of one job agree on a name that no earlier job has used. The store outlives jobs, and ids are used again.
/// Each rank posts a number of its own, and takes only an answer to that very number. Rank 0 answers all, and looks again,
/// since what it finds first may be left from another job.
/// </summary>
internal static class FreshName
{
    private static readonly TimeSpan Period = TimeSpan.FromMilliseconds(100);

    // Once all have come, only those are left that are started again.
    private static readonly TimeSpan LatePeriod = TimeSpan.FromSeconds(1);

    /// <summary>
    /// A name that begins with <paramref name="job"/>: drawn by rank 0, which tells it to the others until nobody can join any more.
    /// </summary>
    /// <exception cref="CollectiveTimeoutException">Rank 0 did not answer in time.</exception>
    public static async Task<string> BroadcastAsync(
        Store store, string job, int rank, int worldSize, TimeSpan timeout, CancellationToken joining, CancellationToken cancellationToken)
    {
        if (rank > 0) return await AskAsync(store, job, rank, timeout, cancellationToken).ConfigureAwait(false);
        string name = $"{job}-{Draw()}";
        _ = TellAsync(store, job, worldSize, name, joining);
        return name;
    }

    private static async Task<string> AskAsync(Store store, string job, int rank, TimeSpan timeout, CancellationToken cancellationToken)
    {
        string number = Draw();
        await store.SetAsync(Request(job, rank), Encoding.UTF8.GetBytes(number), cancellationToken).ConfigureAwait(false);
        string name = Encoding.UTF8.GetString(await store.GetAsync(Answer(job, number), timeout, cancellationToken).ConfigureAwait(false));
        // Now, and not when this membership ends: the rank may be about to join again by then, and to have asked once more.
        await store.DeleteAsync(Request(job, rank), cancellationToken).ConfigureAwait(false);
        await store.DeleteAsync(Answer(job, number), cancellationToken).ConfigureAwait(false);
        return name;
    }

    private static async Task TellAsync(Store store, string job, int worldSize, string name, CancellationToken cancellationToken)
    {
        string[] requests = [.. Enumerable.Range(1, worldSize - 1).Select(rank => Request(job, rank))];
        byte[] answer = Encoding.UTF8.GetBytes(name);
        var answered = new string?[requests.Length];
        try
        {
            while (true)
            {
                string?[] numbers = await store.ReadAllAsync(requests, cancellationToken).ConfigureAwait(false);
                List<Task> answers = [];
                for (int i = 0; i < numbers.Length; i++)
                {
                    if (numbers[i] is not { } number || number == answered[i]) continue;
                    answers.Add(store.SetAsync(Answer(job, number), answer, cancellationToken));
                    answered[i] = number;
                }

                await Task.WhenAll(answers).ConfigureAwait(false);
                await Task.Delay(Array.IndexOf(answered, null) >= 0 ? Period : LatePeriod, cancellationToken).ConfigureAwait(false);
            }
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            // All have joined; or the store is lost, which rank 0 notices where it waits for the others.
        }
    }

    private static string Draw() => Convert.ToHexStringLower(RandomNumberGenerator.GetBytes(8));

    private static string Request(string job, int rank) => $"{job}/join/{rank}";

    private static string Answer(string job, string number) => $"{job}/joined/{number}";
}
