using System.CommandLine;
using System.Globalization;
using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using System.Security.Cryptography;
using Skein.Federated.Devices.Privacy.SecureAggregation;
using Skein.Federated.Privacy.SecureAggregation;

namespace Skein.Benchmarks.Federated;

/// <summary>
/// Measures what a secure sum costs each client, in processor time and in bytes, and checks that it is the plain sum. Bytes are set against
/// those of the values alone: Bonawitz et al. 2017 publish 1.73 times these for 2^10 clients with 2^20 values of 16 bits.
/// </summary>
internal static class SecureSumBenchmark
{
    private static readonly Option<int[]> Clients = new("--clients")
    {
        DefaultValueFactory = static _ => [100, 1000],
        AllowMultipleArgumentsPerToken = true,
    };

    private static readonly Option<int> Values = new("--values") { DefaultValueFactory = static _ => 1_000_000 };
    private static readonly Option<bool> Short = new("--32-bit") { Description = "Numbers of 32 bits, where trainings send 64" };
    private static readonly Option<bool> Active = new("--active") { Description = "The complete graph instead of the sparse one" };

    public static Command Command()
    {
        var command = new Command("secure-sum", "Seconds and bytes of a client for a secure sum") { Clients, Values, Short, Active };
        command.SetAction(Run);
        return command;
    }

    private static void Run(ParseResult parsed)
    {
        int length = parsed.GetValue(Values);
        bool isLong = !parsed.GetValue(Short);
        Console.WriteLine("| clients | values | client, s | server, s | sent by a client, bytes | times the values | sent to it, bytes |");
        Console.WriteLine("| --- | --- | --- | --- | --- | --- | --- |");
        foreach (int clients in parsed.GetRequiredValue(Clients))
        {
            (double client, double server, double up, double down) = Measure(
                clients, isLong ? 2 * length : length, isLong, parsed.GetValue(Active) ? ThreatModel.Active : ThreatModel.HonestButCurious);
            double factor = up / sizeof(float) / length;
            Console.WriteLine(string.Create(
                CultureInfo.InvariantCulture,
                $"| {clients:N0} | {length:N0} | {client:0.000} | {server:0.000} | {up:N0} | {factor:0.00} | {down:N0} |"));
        }
    }

    private static (double Client, double Server, double Up, double Down) Measure(
        int count, int length, bool isLong, ThreatModel threatModel)
    {
        ClientIdentity[] identities =
            [.. Enumerable.Range(0, count).Select(static _ => new ClientIdentity(RandomNumberGenerator.GetBytes(32)))];
        var plan = new SecureSumPlan(
            Guid.NewGuid(), length, identities.Index().ToDictionary(static entry => entry.Index, static entry => entry.Item.PublicKey))
        {
            HasLongNumbers = isLong,
            ThreatModel = threatModel,
        };
        var server = new SecureSumServer(plan);
        SecureSumClient[] clients = [.. identities.Select((identity, client) => new SecureSumClient(plan, client, identity))];
        int[] expected = new int[length];
        double clientTime = 0, serverTime = 0, up = 0, down = 0;

        foreach (SecureSumClient client in clients)
        {
            AdvertisedKeys message = Time(client.Advertise, ref clientTime);
            up += message.Bytes;
            Time(() => server.Accept(message), ref serverTime);
        }

        IReadOnlyCollection<AdvertisedKeys> keys = Time(server.EndAdvertising, ref serverTime);
        down += count * keys.Sum(static message => (double)message.Bytes);
        foreach (SecureSumClient client in clients)
        {
            SealedShares message = Time(() => client.Share(keys), ref clientTime);
            up += message.Bytes;
            down += message.Bytes;
            Time(() => server.Accept(message), ref serverTime);
        }

        IReadOnlyDictionary<int, IReadOnlyDictionary<int, byte[]>> shares = Time(server.EndSharing, ref serverTime);
        // A few at once: all of them would not fit into memory.
        foreach (int[] some in Enumerable.Range(0, count).Chunk(2 * Environment.ProcessorCount))
        {
            int[][] values = [.. some.Select(client => ValuesOf(client, length))];
            foreach (int[] own in values)
            {
                if (isLong) TensorPrimitives.Add(AsLong(expected), AsLong(own), AsLong(expected));
                else TensorPrimitives.Add(expected, own, expected);
            }

            MaskedVector[] messages = Time(
                () => some.Zip(values).AsParallel().Select(one => clients[one.First].Mask(shares[one.First], one.Second)).ToArray(),
                ref clientTime);
            up += messages.Sum(static message => (double)message.Bytes);
            foreach (MaskedVector message in messages) Time(() => server.Accept(message), ref serverTime);
        }

        IReadOnlyCollection<int> arrived = Time(server.EndMasking, ref serverTime);
        foreach (SecureSumClient client in clients)
        {
            Confirmation message = Time(() => client.Confirm(arrived), ref clientTime);
            up += message.Bytes;
            Time(() => server.Accept(message), ref serverTime);
        }

        IReadOnlyCollection<Confirmation> confirmations = Time(server.EndConfirming, ref serverTime);
        down += count * ((sizeof(int) * (double)count) + confirmations.Sum(static message => (double)message.Bytes));
        foreach (SecureSumClient client in clients)
        {
            RevealedShares message = Time(() => client.Reveal(confirmations), ref clientTime);
            up += message.Bytes;
            Time(() => server.Accept(message), ref serverTime);
        }

        int[] sum = Time(server.Sum, ref serverTime);
        return sum.AsSpan().SequenceEqual(expected)
            ? (clientTime / count, serverTime, up / count, down / count)
            : throw new InvalidOperationException("the secure sum is not the plain one");
    }

    private static Span<long> AsLong(Span<int> values) => MemoryMarshal.Cast<int, long>(values);

    private static int[] ValuesOf(int client, int length)
    {
        int[] values = new int[length];
        for (int i = 0; i < length; i++) values[i] = unchecked((client * 31) + i);
        return values;
    }

    // Of the processor: what else the machine does counts little.
    private static T Time<T>(Func<T> action, ref double seconds)
    {
        TimeSpan start = Environment.CpuUsage.TotalTime;
        T result = action();
        seconds += (Environment.CpuUsage.TotalTime - start).TotalSeconds;
        return result;
    }
}
