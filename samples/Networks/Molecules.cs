// A graph network predicts a molecule's energy from its atoms and bonds. Each rank joins its molecules, of any sizes, into one graph.
using Skein.Collectives;
using Skein.Training;
using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

internal static class Molecules
{
    private const int Elements = 4, Width = 16;

    public static async Task<string> TrainAsync(ProcessGroup group)
    {
        var chemistry = new Random(1);           // the same data and model on every rank
        random.manual_seed(1);
        Molecule[] molecules = [.. Enumerable.Range(0, 900).Select(_ => DrawMolecule(chemistry))];
        using var model = new GraphNetwork();
        using var optimizer = optim.Adam(model.parameters(), 0.01);
        using var strategy = new DataParallel(group);
        var trainer = new Trainer<Graph>(model, optimizer, graph => nn.functional.mse_loss(model.call(graph), graph.Energies))
        {
            Strategy = strategy,
            BatchSize = 32,
        };
        await trainer.FitAsync(Dataset.Of(molecules[..800], Join), epochs: 4);
        EvaluationReport report = await trainer.EvaluateAsync(Dataset.Of(molecules[800..], Join));
        return $"mean squared error {report.Loss:0.000}";
    }

    // A tree of atoms. A bond between equal elements adds energy, and any other takes some away.
    private static Molecule DrawMolecule(Random chemistry)
    {
        long[] atoms = [.. Enumerable.Range(0, chemistry.Next(3, 10)).Select(_ => chemistry.NextInt64(Elements))];
        (int From, int To)[] bonds = [.. Enumerable.Range(1, atoms.Length - 1).Select(atom => (atom, chemistry.Next(atom)))];
        return new Molecule(atoms, bonds, bonds.Sum(bond => atoms[bond.From] == atoms[bond.To] ? 0.75f : -0.25f));
    }

    private static Graph Join(IReadOnlyList<Molecule> molecules, Device device)
    {
        List<long> atoms = [], owners = [], senders = [], receivers = [];
        foreach ((int index, Molecule molecule) in molecules.Index())
        {
            foreach ((int from, int to) in molecule.Bonds)
            {
                senders.AddRange(atoms.Count + from, atoms.Count + to);
                receivers.AddRange(atoms.Count + to, atoms.Count + from);
            }

            atoms.AddRange(molecule.Atoms);
            owners.AddRange(Enumerable.Repeat<long>(index, molecule.Atoms.Length));
        }

        float[] energies = [.. molecules.Select(static molecule => molecule.Energy)];
        return new Graph(Upload(atoms), Upload(owners), Upload(senders), Upload(receivers), tensor(energies, device: device));

        Tensor Upload(List<long> values) => tensor(values.ToArray(), device: device);
    }

    private sealed record Molecule(long[] Atoms, (int From, int To)[] Bonds, float Energy);

    // Each atom has an element and the molecule that owns it; each bond is an edge in both directions.
    private sealed record Graph(Tensor Atoms, Tensor Owners, Tensor Senders, Tensor Receivers, Tensor Energies);

    private sealed class GraphNetwork : nn.Module<Graph, Tensor>
    {
        private readonly Embedding elements = nn.Embedding(Elements, Width);
        private readonly ModuleList<Linear> rounds = nn.ModuleList(nn.Linear(2 * Width, Width), nn.Linear(2 * Width, Width));
        private readonly Linear head = nn.Linear(Width, 1);

        public GraphNetwork()
            : base(nameof(GraphNetwork)) => RegisterComponents();

        public override Tensor forward(Graph graph)
        {
            Tensor states = elements.call(graph.Atoms);                                   // [atoms, width]
            foreach (Linear round in rounds)
            {
                Tensor ends = cat([states[graph.Senders], states[graph.Receivers]], 1);   // [edges, 2 width]
                states = states.index_add(0, graph.Receivers, nn.functional.silu(round.call(ends)), 1);
            }

            return zeros_like(graph.Energies).index_add(0, graph.Owners, head.call(states).squeeze(1), 1);
        }
    }
}
