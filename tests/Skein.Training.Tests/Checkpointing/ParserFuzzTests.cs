using System.IO.Compression;
using System.Text;
using System.Text.Json.Nodes;
using Skein.Core.Numerics;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>
/// Seeded property tests of the index, safetensors and pickle parsers: any input is read or refused with an
/// <see cref="InvalidDataException"/>, and none makes a parser allocate much more than the input's size.
/// </summary>
[Trait("Tier", "Full")]
public sealed class ParserFuzzTests : IDisposable
{
    private const int MaxAllocated = 8 << 20;

    private static readonly string[] Extremes =
    [
        "null", "-1", "0", "1", "2", "3", "1.5", "2147483647", "4294967296", "1099511627776", "9223372036854775807", "1e99", "true",
        "[]", "{}", "[null]", "[1099511627776,2]", "\"\"", "\"..\"", "\"F64\"", "\"BOOL\"", "\"averaged\"", "\"per-rank\"", "\"\\u0000\"",
    ];

    private readonly string directory = Directory.CreateTempSubdirectory("skein-fuzz-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public void Mutated_indexes_with_a_valid_checksum_are_read_or_refused()
    {
        Checkpoint.Create(new FolderStorage(Path.Combine(directory, "one")), [("a", arange(12f).reshape(4, 3)), ("b", tensor(2L))]);
        string folder = Path.Combine(directory, "step-00000000"), path = Path.Combine(folder, "index.json");
        Checkpoint.Open(new FolderStorage(Path.Combine(directory, "one"))).Reshard(new FolderStorage(directory), 2);
        JsonObject good = JsonNode.Parse(File.ReadAllText(path))!.AsObject();
        good.Remove("crc32c");
        // In slices, as sharded ranks write them.
        good["tensors"]![0]!["rule"] = "sharded";
        Check(1, 1500, folder, random =>
        {
            byte[] members = Encoding.UTF8.GetBytes(MutateJson(good, random))[..^1];
            if (random.Next(4) == 0) members = MutateBytes(members, random);
            File.WriteAllBytes(path, [.. members, .. Encoding.UTF8.GetBytes($",\"crc32c\":{Crc32C.Of(members)}}}")]);
            Checkpoint checkpoint = Checkpoint.Open(new FolderStorage(directory), 0);
            if (checkpoint.Verify().FirstOrDefault() is { } damage) throw new InvalidDataException(damage);
            foreach (SavedTensor saved in checkpoint.Index.Tensors) checkpoint.Read(saved.Name)?.Dispose();
        }, isNamed: static error => error.Message.Contains("saved by no rank", StringComparison.Ordinal));
    }

    [Fact]
    public void Mutated_safetensors_headers_are_read_or_refused()
    {
        string path = Path.Combine(directory, "model.safetensors");
        SafeTensors.Write(path, [("a", zeros(2, 3)), ("b", zeros(5, int16)), ("c", zeros(0, 4))]);
        byte[] file = File.ReadAllBytes(path);
        int end = 8 + BitConverter.ToInt32(file);
        JsonNode good = JsonNode.Parse(file.AsSpan(8..end))!;
        Check(2, 1500, path, random =>
        {
            byte[] header = Encoding.UTF8.GetBytes(MutateJson(good, random));
            byte[] mutated = [.. BitConverter.GetBytes((long)header.Length), .. header, .. file[end..]];
            File.WriteAllBytes(path, random.Next(4) == 0 ? MutateBytes(mutated, random) : mutated);
            Assert.Equal(file.Length - end, SafeTensors.Read(path).Sum(static entry => entry.Value.numel() * entry.Value.ElementSize));
        });
    }

    [Fact]
    public void Random_tensors_survive_safetensors_and_checkpoints_bit_for_bit()
    {
        ScalarType[] types = [float64, float32, float16, bfloat16, int64, int32, int16, int8, uint8];
        var random = new Random(3);
        for (int round = 0; round < 10; round++)
        {
            using DisposeScope scope = NewDisposeScope();
            var expected = new SortedDictionary<string, (ScalarType, string, string)>();
            string folder = Path.Combine(directory, $"{round}");
            SafeTensors.WriteSharded(folder, Enumerable.Range(0, 1 + random.Next(8)).Select(Make), 1 + random.Next(200));
            Checkpoint checkpoint = Checkpoint.Create(new FolderStorage(folder), SafeTensors.Read(folder));
            Assert.Equal(expected, new(checkpoint.ReadModel().ToDictionary(static entry => entry.Name, static entry => Bits(entry.Value))));

            (string, Tensor) Make(int i)
            {
                long[] shape = [.. Enumerable.Range(0, random.Next(4)).Select(_ => random.NextInt64(5))];
                Tensor value = empty(shape, types[random.Next(types.Length)]);
                if (value.numel() > 0) random.NextBytes(value.bytes);
                string name = $"{i}{"\"\\é/ ."[random.Next(6)]}";
                expected[name] = Bits(value);
                return (name, value);
            }
        }

        static (ScalarType, string, string) Bits(Tensor value) =>
            (value.dtype, string.Join(' ', value.shape), value.numel() == 0 ? "" : Convert.ToHexString(value.bytes));
    }

    [Fact]
    public void Mutated_pickles_in_a_valid_archive_are_read_or_refused()
    {
        string path = Path.Combine(directory, "model.pth");
        using ZipArchive good = ZipFile.OpenRead(Repository.PathOf("tests/Skein.Training.Tests/Checkpointing/training-checkpoint.pth"));
        Check(4, 1500, path, random =>
        {
            using (var archive = new ZipArchive(File.Create(path), ZipArchiveMode.Create))
            {
                foreach (ZipArchiveEntry entry in good.Entries)
                {
                    var content = new byte[entry.Length];
                    using Stream source = entry.Open(), target = archive.CreateEntry(entry.FullName, CompressionLevel.NoCompression).Open();
                    source.ReadExactly(content);
                    target.Write(entry.Name == "data.pkl" ? MutateBytes(content, random) : content);
                }
            }

            foreach ((_, Tensor value) in PyTorchFile.Read(path)) value.Dispose();
        });
    }

    [Fact]
    public void Random_opcode_sequences_are_read_or_refused()
    {
        byte[] opcodes = Encoding.Latin1.GetBytes("((}}])NK\u0001qh\u0000t\u0085\u0086\u0087\u0081\u0088\u0090\u0093\u0094RQsuaeb01");
        Check(5, 3000, "", random =>
        {
            byte[] program = random.GetItems(opcodes, random.Next(12));
            StateDictPickle.Read([.. "}"u8, .. program, .. "."u8]);
        });
    }

    /// <summary>Runs seeded rounds, of which some must be accepted and some refused, or the mutations would prove nothing.</summary>
    private static void Check(int seed, int rounds, string file, Action<Random> parse, Func<Exception, bool>? isNamed = null)
    {
        int refused = 0;
        for (int round = 0; round < rounds; round++)
        {
            using DisposeScope scope = NewDisposeScope();
            long before = GC.GetAllocatedBytesForCurrentThread();
            Exception? error = Record.Exception(() => parse(new Random((seed * 1_000_000) + round)));
            Assert.True(GC.GetAllocatedBytesForCurrentThread() - before < MaxAllocated, $"round {round} allocated too much");
            if (error is null) continue;
            refused++;
            Assert.True(
                error is InvalidDataException && (error.Message.Contains(file, StringComparison.Ordinal) || isNamed?.Invoke(error) == true),
                $"round {round}: {error}");
        }

        Assert.InRange(refused, rounds / 10, rounds - (rounds / 100));
    }

    private static string MutateJson(JsonNode good, Random random)
    {
        JsonNode root = good.DeepClone();
        for (int changes = 1 + random.Next(2); changes > 0; changes--)
        {
            JsonNode[] nodes = [.. Descendants(root)];
            JsonNode node = nodes[random.Next(nodes.Length)];
            switch (random.Next(8), node.Parent)
            {
                case (0, JsonObject parent): parent.Remove(node.GetPropertyName()); break;
                case (0, JsonArray parent): parent.Remove(node); break;
                case (1, JsonArray parent): parent.Add(node.DeepClone()); break;
                case (2, _): node.ReplaceWith(nodes[random.Next(nodes.Length)].DeepClone()); break;
                default: node.ReplaceWith(JsonNode.Parse(Extremes[random.Next(Extremes.Length)])); break;
            }
        }

        return root.ToJsonString();

        static IEnumerable<JsonNode> Descendants(JsonNode node) =>
            (node is JsonObject members ? members.Select(static member => member.Value) : node as JsonArray ?? [])
            .OfType<JsonNode>().SelectMany(static child => Descendants(child).Prepend(child));
    }

    private static byte[] MutateBytes(byte[] good, Random random)
    {
        int at = random.Next(good.Length), length = random.Next(Math.Min(16, good.Length - at));
        return random.Next(6) switch
        {
            0 => good[..at],
            1 => [.. good[..at], .. good[(at + length)..]],
            2 => [.. good[..(at + length)], .. good[at..]],
            // A pickled 32-bit integer in place of a small one.
            3 when Array.IndexOf(good, (byte)'K', at) is >= 0 and var small && small + 2 <= good.Length =>
                [.. good[..small], (byte)'J', .. BitConverter.GetBytes(random.Next(2) == 0 ? int.MaxValue : -1), .. good[(small + 2)..]],
            _ => [.. good[..at], (byte)random.Next(256), .. good[(at + 1)..]],
        };
    }
}
