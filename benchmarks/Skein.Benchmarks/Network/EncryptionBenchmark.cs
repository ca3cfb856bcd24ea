using System.CommandLine;
using System.Diagnostics;
using System.Security.Cryptography;
using Skein.Collectives;

namespace Skein.Benchmarks.Network;

/// <summary>
/// All-reduce over loopback TCP between two ranks, with encryption off and on. The ranks are two threads that belong to both jobs, so
/// that each comparison is made within moments and on the same cores. A call takes as long as its slowest rank.
/// </summary>
/// <remarks>
/// For n bytes, each rank sends n, receives n, encrypts n and decrypts n, all on one thread. The times add, so the bound is
/// n / TCP rate + n / encryption rate + n / decryption rate, where the TCP rate is that of the unencrypted all-reduce of the same size.
/// </remarks>
internal static class EncryptionBenchmark
{
    private const int WarmUpRounds = 2;

    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 9 };

    private static readonly Repetition[] Sizes =
        [new(4 << 10, 2000), new(64 << 10, 400), new(1 << 20, 60), new(16 << 20, 7), new(100 << 20, 3)];

    public static Command Command()
    {
        var command = new Command("encryption", "All-reduce over TCP with and without encryption, against the AES-GCM rate") { Rounds };
        command.SetAction(Run);
        return command;
    }

    private static async Task Run(ParseResult parsed, CancellationToken cancellationToken)
    {
        var options = new ProcessGroupOptions { Transport = TransportKind.Tcp };
        ProcessGroup[] plain = await ProcessGroup.CreateInProcessAsync(2, options);
        ProcessGroup[] encrypted = await ProcessGroup.CreateInProcessAsync(2, options with { Encryption = true });
        Sample[][][] ranks = await Task.WhenAll(Enumerable.Range(0, 2).Select(rank => Task.Factory.StartNew(
            () => Measure(plain[rank], encrypted[rank], parsed.GetValue(Rounds)),
            cancellationToken, TaskCreationOptions.LongRunning, TaskScheduler.Default)));
        await Task.WhenAll(plain.Concat(encrypted).Select(static group => group.DisposeAsync().AsTask()));
        Print(ranks[0]);
    }

    /// <returns>For each size, a sample from each round.</returns>
    private static Sample[][] Measure(ProcessGroup plain, ProcessGroup encrypted, int rounds)
    {
        float[] values = GC.AllocateArray<float>((int)(Sizes[^1].Bytes / sizeof(float)), pinned: true);
        values.AsSpan().Fill(encrypted.Rank + 1);
        encrypted.AllReduce(values.AsSpan());
        if (values.AsSpan().ContainsAnyExcept(3)) throw new InvalidOperationException("the encrypted all-reduce gave a wrong sum");
        Array.Clear(values);

        Sample[][] samples = [.. Sizes.Select(_ => new Sample[rounds])];
        for (int round = -WarmUpRounds; round < rounds; round++)
        {
            foreach ((int index, Repetition size) in Sizes.Index())
            {
                void AllReduce(ProcessGroup group) => group.AllReduce(values.AsSpan(0, (int)(size.Bytes / sizeof(float))));
                double off = MedianSeconds(plain, size.Times, () => AllReduce(plain));
                (double encrypt, double decrypt) = CipherRates(plain);
                double on = MedianSeconds(encrypted, size.Times, () => AllReduce(encrypted));
                if (round >= 0) samples[index][round] = new Sample(size.Bytes, off, on, encrypt, decrypt);
            }
        }

        return samples;
    }

    /// <summary>Bytes per second for records of 64 KiB that stay in the cache, while the other rank does the same.</summary>
    private static (double Encrypt, double Decrypt) CipherRates(ProcessGroup group)
    {
        const int Bytes = 64 << 10, Times = 200;
        using var aes = new AesGcm(RandomNumberGenerator.GetBytes(32), tagSizeInBytes: 16);
        byte[] nonce = new byte[12], tag = new byte[16], plaintext = new byte[Bytes], ciphertext = new byte[Bytes];
        return (
            Bytes / MedianSeconds(group, Times, () => aes.Encrypt(nonce, plaintext, ciphertext, tag)),
            Bytes / MedianSeconds(group, Times, () => aes.Decrypt(nonce, ciphertext, tag, plaintext)));
    }

    private static double MedianSeconds(ProcessGroup group, int times, Action action)
    {
        double[] seconds = new double[times];
        for (int i = 0; i < times; i++)
        {
            group.Barrier();
            long start = Stopwatch.GetTimestamp();
            action();
            seconds[i] = (Stopwatch.GetTimestamp() - start) / (double)Stopwatch.Frequency;
        }

        group.AllReduce(seconds.AsSpan(), ReduceOperation.Max);
        return Statistics.Median(seconds);
    }

    private static void Print(Sample[][] sizes)
    {
        Sample[] all = [.. sizes.SelectMany(static rounds => rounds)];
        string library = OperatingSystem.IsLinux()
            ? $", OpenSSL {SafeEvpPKeyHandle.OpenSslVersion >> 28}.{(SafeEvpPKeyHandle.OpenSslVersion >> 20) & 0xFF}"
            : "";
        Console.WriteLine(
            $"AES-256-GCM per core{library}: encrypts {Statistics.Median(all.Select(static sample => sample.EncryptRate)) / 1e9:F2} GB/s, "
            + $"decrypts {Statistics.Median(all.Select(static sample => sample.DecryptRate)) / 1e9:F2} GB/s.");
        Console.WriteLine("Bound = unencrypted time + bytes / encryption rate + bytes / decryption rate. Median (worst round):");
        Console.WriteLine();
        Row("", static rounds => rounds[0].Bytes < 1 << 20 ? $"{rounds[0].Bytes >> 10} KiB" : $"{rounds[0].Bytes >> 20} MiB");
        Row("---", static _ => "---");
        Row("Unencrypted, µs", static rounds => $"{Statistics.Median(rounds.Select(static sample => sample.Off)) * 1e6:N0}");
        Row("TCP rate, GB/s", static rounds => $"{Statistics.Median(rounds.Select(static sample => sample.Bytes / sample.Off)) / 1e9:F2}");
        Row("Encrypted, µs", static rounds => $"{Statistics.Median(rounds.Select(static sample => sample.On)) * 1e6:N0}");
        Row("Slowdown", static rounds => WithWorst(rounds.Select(static sample => sample.On / sample.Off), Enumerable.Max));
        Row("Share of the bound", static rounds => WithWorst(rounds.Select(static sample => sample.Bound / sample.On), Enumerable.Min));

        void Row(string name, Func<Sample[], string> cell) => Console.WriteLine($"| {name} | {string.Join(" | ", sizes.Select(cell))} |");

        static string WithWorst(IEnumerable<double> values, Func<IEnumerable<double>, double> worst) =>
            $"{Statistics.Median(values):F2} ({worst(values):F2})";
    }

    /// <summary>One size in one round: times in seconds, rates in bytes per second.</summary>
    private sealed record Sample(long Bytes, double Off, double On, double EncryptRate, double DecryptRate)
    {
        public double Bound => Off + (Bytes / EncryptRate) + (Bytes / DecryptRate);
    }
}
