using System.Diagnostics;
using System.Net;
using System.Runtime.CompilerServices;
using System.Threading.Channels;
using k8s;
using k8s.Models;
using Skein.Hosting.Clusters;

namespace Skein.Kubernetes;

/// <summary>
/// Follows a Job and its pods. A watch can end without an event or an error, or stay open and deliver nothing, so watches only say when
/// to read the objects again. They are also read after every reconnection, and at regular intervals.
/// </summary>
internal sealed class JobWatcher(ClusterConnection cluster, SubmittedJob job)
{
    private static readonly TimeSpan Resync = TimeSpan.FromSeconds(5);
    private static readonly TimeSpan Reconnect = TimeSpan.FromSeconds(1);
    private static readonly TimeSpan Coalesce = TimeSpan.FromSeconds(0.2);
    private static readonly TimeSpan WatchLifetime = TimeSpan.FromMinutes(5);
    private static readonly TimeSpan LongestOutage = TimeSpan.FromMinutes(10);

    // An API server that has just restarted may refuse valid credentials for a moment.
    private static readonly TimeSpan LongestRefusal = TimeSpan.FromSeconds(15);

    // A Job that disappears between two reads this close together cannot have ended and expired unseen.
    private static readonly TimeSpan LongestGap = TimeSpan.FromMinutes(1);

    // The Job in the latest watch event, which may be the only trace of one that was removed as soon as it had ended.
    private volatile V1Job? watched;

    private string PodSelector => $"batch.kubernetes.io/controller-uid={job.Id}";

    /// <summary>Yields snapshots, at once and after each change, up to the first one whose status is final.</summary>
    /// <exception cref="ClusterException">The first read failed, or later ones have kept failing.</exception>
    public async IAsyncEnumerable<JobSnapshot> FollowAsync([EnumeratorCancellation] CancellationToken cancellationToken)
    {
        JobSnapshot snapshot = await ReadAsync(cancellationToken).ConfigureAwait(false);
        yield return snapshot;
        if (snapshot.Status.IsFinal) yield break;

        var changes = Channel.CreateBounded<bool>(new BoundedChannelOptions(1) { FullMode = BoundedChannelFullMode.DropWrite });
        using var stop = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        using var timer = new Timer(_ => changes.Writer.TryWrite(true), null, Resync, Resync);
        Task watches = Task.WhenAll(
            WatchAsync(
                token => cluster.Client.BatchV1.WatchListNamespacedJobAsync(
                    cluster.Namespace, fieldSelector: $"metadata.name={job.Name}", cancellationToken: token)
                    .Select(change => change.Item2?.Uid() == job.Id ? watched = change.Item2 : null),
                changes.Writer, stop.Token),
            WatchAsync(
                token => cluster.Client.CoreV1.WatchListNamespacedPodAsync(
                    cluster.Namespace, labelSelector: PodSelector, cancellationToken: token),
                changes.Writer, stop.Token));
        try
        {
            // Not a Stopwatch, which stands still while the machine sleeps.
            DateTimeOffset seen = TimeProvider.System.GetUtcNow();
            for (long answered = Stopwatch.GetTimestamp(); !snapshot.Status.IsFinal;)
            {
                await changes.Reader.ReadAsync(cancellationToken).ConfigureAwait(false);
                await Task.Delay(Coalesce, cancellationToken).ConfigureAwait(false);
                try
                {
                    snapshot = await ReadAsync(cancellationToken).ConfigureAwait(false);
                    DateTimeOffset now = TimeProvider.System.GetUtcNow();
                    if (snapshot.Job is null) snapshot = snapshot.AfterRemoval(watched, wasJustActive: now - seen < LongestGap);
                    seen = now;
                }
                catch (ClusterException error)
                {
                    if (snapshot.Outage is null) answered = Stopwatch.GetTimestamp();
                    bool isRefusal = ClusterConnection.StatusOf(error) is HttpStatusCode.Unauthorized or HttpStatusCode.Forbidden;
                    if (Stopwatch.GetElapsedTime(answered) > (isRefusal ? LongestRefusal : LongestOutage))
                    {
                        throw new ClusterException(
                            $"{error.Message}. The job may still be running: see skein jobs status {job.Name}", error)
                        {
                            IsTemporary = error.IsTemporary,
                        };
                    }

                    snapshot = snapshot with { Outage = error.Message };
                }

                yield return snapshot;
            }
        }
        finally
        {
            await stop.CancelAsync().ConfigureAwait(false);
            await watches.ConfigureAwait(false);
        }
    }

    public async Task<JobSnapshot> ReadAsync(CancellationToken cancellationToken)
    {
        V1Job? found = await cluster.TryCallAsync(
            "read the Job", (api, token) => api.BatchV1.ReadNamespacedJobAsync(job.Name, cluster.Namespace, cancellationToken: token),
            [HttpStatusCode.NotFound], cancellationToken).ConfigureAwait(false);
        // A later job may have taken the name.
        var snapshot = new JobSnapshot(found?.Uid() == job.Id ? found : null, await ListPodsAsync(cancellationToken).ConfigureAwait(false));
        if (!snapshot.IsMissingPods) return snapshot;
        Corev1EventList? events = await cluster.TryCallAsync(
            "list events",
            (api, token) => api.CoreV1.ListNamespacedEventAsync(cluster.Namespace, fieldSelector: "type=Warning", cancellationToken: token),
            [HttpStatusCode.Forbidden], cancellationToken).ConfigureAwait(false);
        return snapshot with { Warnings = [.. (events?.Items ?? []).OrderBy(static item => item.LastTimestamp ?? item.EventTime)] };
    }

    /// <summary>Lists the job's pods, oldest first.</summary>
    public async Task<V1Pod[]> ListPodsAsync(CancellationToken cancellationToken)
    {
        V1PodList pods = await cluster.CallAsync(
            "list the job's pods",
            (api, token) => api.CoreV1.ListNamespacedPodAsync(cluster.Namespace, labelSelector: PodSelector, cancellationToken: token),
            cancellationToken).ConfigureAwait(false);
        return [.. pods.Items.OrderBy(static pod => pod.CreationTimestamp())];
    }

    private static async Task WatchAsync<T>(
        Func<CancellationToken, IAsyncEnumerable<T>> open, ChannelWriter<bool> changes, CancellationToken stop)
    {
        while (!stop.IsCancellationRequested)
        {
            using var lifetime = CancellationTokenSource.CreateLinkedTokenSource(stop);
            lifetime.CancelAfter(WatchLifetime);
            try
            {
                await foreach (T _ in open(lifetime.Token).ConfigureAwait(false)) changes.TryWrite(true);
            }
            catch (Exception error) when (error is not OutOfMemoryException)
            {
                // If the cause persists, the next read reports it.
            }

            changes.TryWrite(true);
            await Task.Delay(Reconnect, stop).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }
    }
}
