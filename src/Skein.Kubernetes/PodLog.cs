using System.Globalization;
using System.Net;
using System.Threading.Channels;
using k8s;
using k8s.Models;
using Skein.Hosting.Clusters;

namespace Skein.Kubernetes;

/// <summary>Copies one pod's log. When the stream breaks, it reads the log again and skips the lines that it has already copied.</summary>
internal sealed class PodLog(ClusterConnection cluster, string pod, ChannelWriter<string> lines)
{
    private static readonly TimeSpan Reconnect = TimeSpan.FromSeconds(0.5);
    private static readonly TimeSpan Retry = TimeSpan.FromSeconds(3);

    // A stream that has been silent this long may be dead.
    private static readonly TimeSpan LongestSilence = TimeSpan.FromMinutes(2);

    // The position is a time rather than a line number, because the kubelet rotates logs.
    private DateTimeOffset lastTime;
    private int linesAtLastTime;

    public static bool HasStarted(V1Pod pod) => pod.Status?.Phase is "Running" or "Succeeded" or "Failed";

    /// <param name="follow">Whether to continue until the pod has ended.</param>
    /// <param name="cancellationToken">Stops copying.</param>
    /// <exception cref="ClusterException">The end of the log could not be read.</exception>
    public async Task CopyAsync(bool follow, CancellationToken cancellationToken)
    {
        while (follow)
        {
            try
            {
                await ReadAsync(follow: true, cancellationToken).ConfigureAwait(false);
                await Task.Delay(Reconnect, cancellationToken).ConfigureAwait(false);
            }
            catch (ClusterException error) when (ClusterConnection.StatusOf(error) is not HttpStatusCode.Forbidden)
            {
                await Task.Delay(Retry, cancellationToken).ConfigureAwait(false);
            }

            follow = await MayBeRunningAsync(cancellationToken).ConfigureAwait(false);
        }

        await ReadAsync(follow: false, cancellationToken).ConfigureAwait(false);
    }

    private async Task<bool> MayBeRunningAsync(CancellationToken cancellationToken)
    {
        try
        {
            V1Pod found = await cluster.CallAsync(
                $"read pod {pod}", (api, token) => api.CoreV1.ReadNamespacedPodAsync(pod, cluster.Namespace, cancellationToken: token),
                cancellationToken).ConfigureAwait(false);
            // A sidecar may keep the pod running.
            return found.Status?.Phase is "Running" && JobSnapshot.StateOf(found)?.Terminated is null;
        }
        catch (ClusterException error)
        {
            return ClusterConnection.StatusOf(error) is not (HttpStatusCode.NotFound or HttpStatusCode.Forbidden);
        }
    }

    private async Task ReadAsync(bool follow, CancellationToken cancellationToken)
    {
        // 400: the container never started.
        Stream? stream = await cluster.TryCallAsync(
            $"read the log of pod {pod}",
            (api, token) => api.CoreV1.ReadNamespacedPodLogAsync(
                pod, cluster.Namespace, JobManifests.Container, follow, timestamps: true, cancellationToken: token),
            [HttpStatusCode.NotFound, HttpStatusCode.BadRequest], cancellationToken).ConfigureAwait(false);
        if (stream is null) return;
        using var reader = new StreamReader(stream);
        using var silence = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        try
        {
            (bool isRepeat, int repeats) = (true, linesAtLastTime);
            for (silence.CancelAfter(LongestSilence); await reader.ReadLineAsync(silence.Token).ConfigureAwait(false) is { } line;)
            {
                (DateTimeOffset time, string text) = Split(line);
                isRepeat = isRepeat && (time < lastTime || (time == lastTime && repeats-- > 0));
                if (isRepeat) continue;
                (lastTime, linesAtLastTime) = (time, time == lastTime ? linesAtLastTime + 1 : 1);
                await lines.WriteAsync(text, cancellationToken).ConfigureAwait(false);
                silence.CancelAfter(LongestSilence);
            }
        }
        catch (Exception error) when (error is IOException or HttpRequestException or OperationCanceledException)
        {
            cancellationToken.ThrowIfCancellationRequested();
            if (!follow) throw new ClusterException($"the log of pod {pod} was cut off: {error.Message}", error);
        }
    }

    private static (DateTimeOffset Time, string Text) Split(string line) =>
        line.Split(' ', 2) is [{ Length: >= 20 } stamp, var text] && stamp[10] == 'T'
        && DateTimeOffset.TryParse(stamp, CultureInfo.InvariantCulture, out DateTimeOffset time)
            ? (time, text)
            : (default, line);
}
