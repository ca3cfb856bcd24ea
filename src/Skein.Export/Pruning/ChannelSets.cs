namespace Skein.Export.Pruning;

/// <summary>One axis of a parameter or buffer, and the channel that each of its positions belongs to.</summary>
/// <param name="Tensor">The name of the parameter or buffer.</param>
/// <param name="Axis">The axis.</param>
/// <param name="Channels">One channel for each position. After a flatten, many positions have the same.</param>
/// <param name="Reads">Whether these are the input channels of a layer.</param>
internal sealed record ChannelAxis(string Tensor, int Axis, int[] Channels, bool Reads);

/// <summary>Numbered channels, joined into sets that can only be removed together (union-find).</summary>
internal sealed class ChannelSets
{
    private readonly List<int> parents = [];
    private readonly List<string?> layers = [];
    private readonly Dictionary<int, string> reasons = [];
    private readonly Dictionary<(string Tensor, int Axis), ChannelAxis> axes = [];

    public IEnumerable<ChannelAxis> Axes => axes.Values;

    /// <summary>Creates the output channels of the layer with this module path.</summary>
    public int[] Create(long count, string? layer)
    {
        int[] channels = [.. Enumerable.Range(parents.Count, (int)count)];
        parents.AddRange(channels);
        layers.AddRange(channels.Select(_ => layer));
        return channels;
    }

    /// <summary>Creates channels that no layer produces, such as those of the model's input.</summary>
    public int[] CreateFixed(long count, string reason)
    {
        int[] channels = Create(count, layer: null);
        Fix(channels, reason);
        return channels;
    }

    /// <summary>Marks channels as not removable. An empty reason is not worth reporting.</summary>
    public void Fix(IEnumerable<int> channels, string reason)
    {
        foreach (int channel in channels) reasons.TryAdd(channel, reason);
    }

    public void Join(int[] first, int[] second)
    {
        foreach ((int a, int b) in first.Zip(second)) parents[SetOf(a)] = SetOf(b);
    }

    /// <summary>Records that an axis follows these channels. A tensor that is used twice joins the channels of both uses.</summary>
    public void Attach(string tensor, int axis, int[] channels, bool reads = false)
    {
        if (axes.TryGetValue((tensor, axis), out ChannelAxis? earlier)) Join(earlier.Channels, channels);
        axes[(tensor, axis)] = new(tensor, axis, channels, reads || earlier is { Reads: true });
    }

    public int SetOf(int channel)
    {
        while (parents[channel] != channel) channel = parents[channel] = parents[parents[channel]];
        return channel;
    }

    /// <summary>Lists each set with the layers that produce it, and the reason why it must stay, or null.</summary>
    public IEnumerable<(int Set, string[] Layers, string? Reason)> Describe() =>
        Enumerable.Range(0, parents.Count).GroupBy(SetOf).Select(set => (
            set.Key, set.Select(channel => layers[channel]).OfType<string>().Distinct().ToArray(),
            set.Select(channel => reasons.GetValueOrDefault(channel)).OfType<string>().FirstOrDefault()));
}
