using System.Runtime.CompilerServices;
using System.Text;
using Skein.Hosting.Launching;

namespace Skein.Hosting.Clusters.Slurm;

/// <summary>Reads a log that another machine is writing, as <c>tail -F</c> does.</summary>
internal static class GrowingFile
{
    private static readonly TimeSpan Poll = TimeSpan.FromSeconds(0.2);

    /// <summary>Yields the lines of a file, which need not exist yet, up to its end after <paramref name="ended"/> has completed.</summary>
    public static async IAsyncEnumerable<string> ReadLinesAsync(
        string path, Task ended, [EnumeratorCancellation] CancellationToken cancellationToken)
    {
        var splitter = new LineSplitter();
        List<string> lines = [];
        byte[] buffer = new byte[64 * 1024];
        for (long offset = 0; ; await Task.WhenAny(ended, Task.Delay(Poll, cancellationToken)).ConfigureAwait(false))
        {
            cancellationToken.ThrowIfCancellationRequested();
            bool isLast = ended.IsCompleted;
            if (File.Exists(path))
            {
                // Opened for each pass, because NFS shows other machines' writes only to a new handle.
                using var file = File.OpenHandle(path, share: FileShare.ReadWrite | FileShare.Delete);
                while (await RandomAccess.ReadAsync(file, buffer, offset, cancellationToken).ConfigureAwait(false) is > 0 and var count)
                {
                    offset += count;
                    splitter.Append(buffer.AsSpan(0, count), Add);
                    foreach (string line in lines) yield return line;
                    lines.Clear();
                }
            }

            if (isLast) break;
        }

        splitter.Flush(Add);
        foreach (string line in lines) yield return line;

        void Add(ReadOnlyMemory<byte> line) => lines.Add(Encoding.UTF8.GetString(line.Span));
    }
}
