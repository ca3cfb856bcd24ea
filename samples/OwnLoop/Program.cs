// A custom training loop over a custom module. The marked lines distribute it; the rest is TorchSharp. The options of skein launch choose
// the number of ranks, sharding, checkpoints and elasticity.
using Skein.Training;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

random.manual_seed(1);                                                            // the same data on every rank
using Tensor points = (rand(1024, 2) * 2) - 1;
using Tensor labels = points.square().sum(1).lt(0.6).to(float32);                 // inside a circle or not
using var loader = utils.data.DataLoader(utils.data.TensorDataset(points, labels), 64, shuffle: true);
using var model = new Circle();
using var optimizer = optim.Adam(model.parameters(), 0.03);
var scheduler = optim.lr_scheduler.CosineAnnealingLR(optimizer, 20);

using var loop = new DistributedLoop(model, optimizer, scheduler);                // 1: joins the launcher's job
foreach (int epoch in loop.Epochs(20))                                            // 2: resumes where the job stopped
{
    foreach (IList<Tensor> batch in loop.Batches(loader))                         // 3: loads this rank's part of each batch
    {
        using DisposeScope scope = NewDisposeScope();
        loop.Step(Loss(model.call(batch[0]), batch[1]));                          // 4: backward, exchange and update
    }

    scheduler.step();
}

model.eval();
double loss, accuracy;
using (no_grad())
using (NewDisposeScope())
{
    Tensor output = model.call(points);
    loss = Loss(output, labels).ToDouble();
    accuracy = output.gt(0).eq(labels.to(@bool)).to(float32).mean().ToDouble();
}

if (loop.IsMain) Console.WriteLine($"{loop.WorldSize} ranks, loss {loss:0.0000}, accuracy {accuracy:0.000}");   // 5: one rank prints

static Tensor Loss(Tensor output, Tensor labels) => nn.functional.binary_cross_entropy_with_logits(output, labels);

internal sealed class Circle : nn.Module<Tensor, Tensor>
{
    private readonly Linear hidden = nn.Linear(2, 32);
    private readonly Linear output = nn.Linear(32, 1);

    public Circle()
        : base(nameof(Circle)) => RegisterComponents();

    public override Tensor forward(Tensor points) => output.call(hidden.call(points).tanh()).squeeze(1);
}
