apiVersion: appliance/v1
kind: SafetySettings
metadata:
  name: default
spec:
  requireTrial: true
  exemptUsers: [deploy-bot, root]
