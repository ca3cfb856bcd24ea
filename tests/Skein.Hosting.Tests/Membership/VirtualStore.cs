using System.Text;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;

namespace Skein.Hosting.Tests.Membership;

/// <summary>
/// A store behind a link of 10 Gbit/s, which counts requests and bytes as <see cref="TcpStore"/> would send them. It costs no CPU time,
/// and connections need no handshake.
/// </summary>
internal sealed class VirtualStore(VirtualTime time)
{
    private const double BytesPerSecond = 10e9 / 8;
    private const int FrameBytes = 21, TextBytes = 5;

    private readonly Dictionary<string, string> values = [];
    private readonly Dictionary<string, List<Action>> waits = [];
    private double linkFreeAt;

    public string? Read(string key) => values.GetValueOrDefault(key);

    /// <summary>Opens a connection. Once that is disposed, its callers wait forever.</summary>
    public Store Connect(VirtualProcess process) => new Connection(this, time, process);

    private bool Write(string key, string value)
    {
        values[key] = value;
        if (waits.Remove(key, out List<Action>? waiting)) waiting.ForEach(static wake => wake());
        return true;
    }

    private void Wait(string key, TimeSpan timeout, Action answer)
    {
        if (values.ContainsKey(key))
        {
            answer();
            return;
        }

        if (!waits.TryGetValue(key, out List<Action>? waiting)) waits[key] = waiting = [];
        waiting.Add(answer);
        time.After(timeout.TotalSeconds, () =>
        {
            if (waits.GetValueOrDefault(key)?.Remove(answer) == true) answer();
        });
    }

    /// <summary>Returns the seconds until a message arrives.</summary>
    private double Transmit(VirtualProcess process, int bytes)
    {
        process.Bytes += FrameBytes + bytes;
        linkFreeAt = Math.Max(linkFreeAt, time.Now.TotalSeconds) + ((FrameBytes + bytes) / BytesPerSecond);
        return linkFreeAt - time.Now.TotalSeconds + (process.RoundTrip / 2);
    }

    private sealed class Connection(VirtualStore server, VirtualTime time, VirtualProcess process) : Store
    {
        private bool isClosed;

        private delegate void Reply<in T>(T value, int bytes = 0);

        public override Task SetAsync(string key, ReadOnlyMemory<byte> value, CancellationToken cancellationToken = default) =>
            AskAsync<bool>(key.Length + value.Length, reply => reply(server.Write(key, Decode(value))), cancellationToken);

        public override async Task<byte[]> GetAsync(string key, TimeSpan timeout, CancellationToken cancellationToken = default)
        {
            void Serve(Reply<string?> reply) => server.Wait(key, timeout, () => reply(server.Read(key), server.Read(key)?.Length ?? 0));
            string? value = await AskAsync<string?>(key.Length, Serve, cancellationToken);
            return Encoding.UTF8.GetBytes(value ?? throw new CollectiveTimeoutException(key));
        }

        public override Task<long> AddAsync(string key, long delta, CancellationToken cancellationToken = default)
        {
            return AskAsync<long>(key.Length, Serve, cancellationToken);

            void Serve(Reply<long> reply)
            {
                long sum = ParseCounter(server.Read(key)) + delta;
                server.Write(key, $"{sum}");
                reply(sum);
            }
        }

        public override Task<bool> CompareAndSetAsync(
            string key, ReadOnlyMemory<byte>? expected, ReadOnlyMemory<byte> desired, CancellationToken cancellationToken = default)
        {
            string? text = expected is { } bytes ? Decode(bytes) : null;
            void Serve(Reply<bool> reply) => reply(server.Read(key) == text && server.Write(key, Decode(desired)));
            return AskAsync<bool>(key.Length + (text?.Length ?? 0) + desired.Length, Serve, cancellationToken);
        }

        public override Task<bool> DeleteAsync(string key, CancellationToken cancellationToken = default) =>
            AskAsync<bool>(key.Length, reply => reply(server.values.Remove(key)), cancellationToken);

        public override ValueTask DisposeAsync()
        {
            isClosed = true;
            return default;
        }

        internal override async Task<string?[]> ReadAllAsync(IReadOnlyList<string> keys, CancellationToken cancellationToken)
        {
            string?[][] parts = await Task.WhenAll(keys.Chunk(StoreTexts.Max)
                .Select(some => AskAsync<string?[]>(Measure(some), reply => Serve(some, reply), cancellationToken)));
            return [.. parts.SelectMany(static part => part)];

            void Serve(string[] some, Reply<string?[]> reply)
            {
                string?[] texts = Array.ConvertAll(some, server.Read);
                reply(texts, Measure(texts));
            }

            static int Measure(IEnumerable<string?> texts) => texts.Sum(static text => text is null ? 1 : TextBytes + text.Length);
        }

        private static string Decode(ReadOnlyMemory<byte> value) => Encoding.UTF8.GetString(value.Span);

        private Task<T> AskAsync<T>(int bytes, Action<Reply<T>> serve, CancellationToken cancellationToken)
        {
            var answer = new TaskCompletionSource<T>();
            if (isClosed) return answer.Task;
            process.Requests++;
            CancellationTokenRegistration cancelling = cancellationToken.Register(() => answer.TrySetCanceled(cancellationToken));
            time.After(server.Transmit(process, bytes), () => serve(Send));
            return answer.Task;

            void Send(T value, int length) => process.After(server.Transmit(process, length), () =>
            {
                cancelling.Dispose();
                answer.TrySetResult(value);
            });
        }
    }
}
