using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using Skein.Training.Checkpointing;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Blending;

/// <summary>
/// Stores a blend. <c>model.json</c> lists its candidates, and <c>model.safetensors</c> has each member's tensors under
/// <c>CANDIDATE.INDEX.</c>; the only tensor of trees is their text, in UTF-8.
/// </summary>
internal static class BlendFiles
{
    private const string Candidates = "candidates";
    private const int MaxMembers = 100;

    /// <summary>Adds the members to the description and the state of a blend that is being saved.</summary>
    public static ModelToSave WithMembers(ModelToSave saved)
    {
        BlendPart[] parts = [.. ((BlendModel)saved.Model!).Parts.Where(static part => part.Weight > 0)];
        JsonNode? listed = JsonSerializer.SerializeToNode(Array.ConvertAll(parts, StoredPart.Of), ModelDescription.Json);
        return saved with
        {
            Description =
                saved.Description with { Architecture = saved.Description.Architecture with { Options = new() { [Candidates] = listed } } },
            Model = null,
            State = () =>
                from part in parts
                from member in part.Members.Index()
                from entry in StateOf(member.Item, saved.Description)
                select ($"{part.Candidate.Name}.{member.Index}.{entry.Name}", entry.Value),
        };
    }

    /// <summary>Returns a candidate with the sizes that it has in a saved blend; null if the blend lacks it.</summary>
    /// <exception cref="InvalidDataException">The list of candidates is damaged.</exception>
    public static Candidate? FindCandidate(ModelDescription description, string name)
    {
        try
        {
            return Array.Find(ReadParts(description), part => part.Model == name)?.ToCandidate();
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"the blend's {ModelFolder.DescriptionFile} is damaged: {error.Message}", error);
        }
    }

    /// <exception cref="InvalidDataException">The weights are damaged, or do not fit the description.</exception>
    /// <exception cref="JsonException">The list of candidates is damaged.</exception>
    public static BlendModel Read(string folder, ModelDescription description)
    {
        string file = Path.Combine(folder, ModelFolder.WeightsFile);
        StoredPart[] stored = ReadParts(description);
        var preprocessor = TablePreprocessor.FromJson(description.Preprocessing!);
        List<BlendPart> parts = [];
        var blend = new BlendModel(preprocessor);
        try
        {
            foreach (StoredPart part in stored)
            {
                List<nn.Module<Tensor, Tensor>> members = [];
                parts.Add(new(part.ToCandidate(), part.Weight, members));
                for (int index = 0; index < part.Members; index++)
                {
                    members.Add(parts[^1].Candidate.Create(preprocessor));
                    string prefix = $"{part.Model}.{index}.";
                    using var scope = NewDisposeScope();
                    Dictionary<string, Tensor> state = SafeTensors.Read(file, key => key.StartsWith(prefix, StringComparison.Ordinal))
                        .ToDictionary(entry => entry.Name[prefix.Length..], static entry => entry.Value);
                    Restore(members[^1], key => state.TryGetValue(key, out Tensor? value) ? value.bytes.ToArray() : [], file);
                }
            }

            blend.Parts = parts;
            return blend;
        }
        catch
        {
            foreach (nn.Module module in parts.SelectMany(static part => part.Members).Append(blend)) module.Dispose();
            throw;
        }
    }

    /// <summary>Returns a member as bytes, for another rank or a checkpoint.</summary>
    public static byte[] Pack(nn.Module member) =>
        PackedMember.Pack(StateOf(member).ToDictionary(static one => one.Name, static one => one.Value.bytes.ToArray()));

    /// <summary>Gives a new member the state that <see cref="Pack"/> returned.</summary>
    /// <exception cref="InvalidDataException">The state is that of another model.</exception>
    public static void Unpack(byte[] packed, nn.Module member)
    {
        Dictionary<string, byte[]> state = PackedMember.Unpack(packed);
        Restore(member, key => state.GetValueOrDefault(key, []), "the checkpoint");
    }

    private static StoredPart[] ReadParts(ModelDescription description)
    {
        StoredPart[]? stored = description.Architecture.Options?[Candidates].Deserialize<StoredPart[]>(ModelDescription.Json);
        if (stored?.All(static part => part is { Weight: > 0, Members: > 0 and <= MaxMembers }) != true
            || Math.Abs(stored.Sum(static part => part.Weight) - 1) > 1e-6 || stored.Length > Candidate.All.Count)
        {
            throw new JsonException($"the architecture's '{Candidates}' must each have members, and weights that add up to 1");
        }

        return stored;
    }

    private static IEnumerable<(string Name, Tensor Value)> StateOf(nn.Module member, ModelDescription? saved = null)
    {
        if (member is TreeModel trees)
        {
            using Tensor text = tensor(TreeState.Encode(saved is null ? trees.Format() : TreeColumns.Format(trees, saved)));
            yield return (TreeModel.FileName, text);
            yield break;
        }

        foreach ((string name, Tensor value) in member.state_dict()) yield return (name, value);
    }

    private static void Restore(nn.Module member, Func<string, byte[]> read, string source)
    {
        if (member is TreeModel trees)
        {
            using var text = new StreamReader(new MemoryStream(read(TreeModel.FileName)));
            trees.Read(text, source);
            return;
        }

        foreach ((string name, Tensor value) in member.state_dict())
        {
            byte[] bytes = read(name);
            if (bytes.Length != value.bytes.Length)
            {
                throw new InvalidDataException($"{source} is damaged or belongs to another model: '{name}' is missing or has another size");
            }

            bytes.CopyTo(value.bytes);
        }
    }

    private sealed record StoredPart(string Model, double Weight, int Members)
    {
        /// <inheritdoc cref="Candidate.Sizes"/>
        [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
        public JsonObject? Options { get; init; }

        public static StoredPart Of(BlendPart part) =>
            new(part.Candidate.Name, part.Weight, part.Members.Count) { Options = part.Candidate.Sizes };

        public Candidate ToCandidate() => Candidate.Named(Model).WithSizes(Options);
    }
}
